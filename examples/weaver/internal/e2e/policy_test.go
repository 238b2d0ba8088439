package e2e

import (
	"context"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

const policyState = `
{kind: NetworkPolicy, metadata: {name: db, namespace: shop}, spec: {podSelector: {matchLabels: {app: db}}, ingress: [{from: [{podSelector: {matchLabels: {app: web}}}]}]}}
---
{kind: Pod, metadata: {name: web, namespace: shop, labels: {app: web}}}
---
{kind: Pod, metadata: {name: db, namespace: shop, labels: {app: db}}}
`

// TestNetworkPolicies attaches pods like a container runtime of Kubernetes, and checks that they are isolated from their beginning,
// while the daemon is restarted, and no longer when policies are turned off.
func TestNetworkPolicies(t *testing.T) {
	t.Parallel()
	state := filepath.Join(t.TempDir(), "state.yaml")
	require.NoError(t, os.WriteFile(state, []byte(policyState), 0o600))
	h, weaver := newNode(t, "--mode", "bridge", "--network-policies", state)
	r := h.runtime("pods", "1.0.0", nil)
	unused := func() bool {
		return slices.ContainsFunc(h.report().Problems, func(p problem.Problem) bool { return p.Code == "policy-unused" })
	}
	h.attach(api.AttachRequest{NetNS: h.container("plain").Path(), ID: "plain"})
	waitFor(t, unused) // it is not a pod
	pods := map[string]*lab.Namespace{}
	addrs := map[string]string{}
	for _, name := range []string{"db", "web", "late"} {
		c, err := h.Container(name)
		require.NoError(t, err)
		rt := eth0("c-"+name, c.Path())
		rt.Args = [][2]string{{"IgnoreUnknown", "1"}, {"K8S_POD_NAMESPACE", "shop"}, {"K8S_POD_NAME", name}}
		pods[name], addrs[name] = c, net.JoinHostPort(r.add(rt).IPs[0].Address.IP.String(), "80")
		l, err := c.Listen("tcp", addrs[name])
		require.NoError(t, err)
		defer l.Close()
	}
	reaches := func(from, to string) bool {
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		conn, err := pods[from].DialContext(ctx, "tcp", addrs[to])
		if err == nil {
			_ = conn.Close()
		}
		return err == nil
	}
	check := func() {
		t.Helper()
		require.False(t, reaches("late", "db"), "no rule allows it")
		require.False(t, reaches("db", "late"), "the API server has not described this pod, so it is isolated")
		waitFor(t, func() bool { return reaches("web", "db") })
		waitFor(t, func() bool { return reaches("late", "web") })
	}
	check()
	out, _, _ := run(t, exec.Command(weaverPath(t), "status", "--http-addr", h.socket()))
	require.Contains(t, out, "IsolatedPods: 2")
	require.False(t, unused())

	require.NoError(t, weaver.Process.Signal(os.Interrupt))
	_ = weaver.Wait()
	check()
	weaver = h.start("--expose", "--mode", "bridge", "--network-policies", state)
	check()
	require.NoError(t, os.WriteFile(state, []byte(policyState+"---\n{kind: Pod, metadata: {name: late, namespace: shop, labels: {app: web}}}\n"), 0o600))
	waitFor(t, func() bool { return reaches("late", "db") && reaches("db", "late") })

	require.NoError(t, os.WriteFile(state, []byte(policyState), 0o600))
	waitFor(t, func() bool { return !reaches("late", "db") })
	require.NoError(t, weaver.Process.Signal(os.Interrupt))
	_ = weaver.Wait()

	// An omitted flag does not turn the policies off, neither in the next runs nor without the state files.
	for _, flags := range [][]string{nil, nil, {"--db-prefix", filepath.Join(h.dir, "other-")}} {
		weaver = h.start(append(flags, "--expose", "--mode", "bridge")...)
		waitFor(t, func() bool { return strings.Contains(get(t, h.socket(), "/status"), "pass --no-network-policies") })
		require.False(t, reaches("late", "db"))
		waitFor(t, func() bool { return reaches("web", "db") })
		require.NoError(t, weaver.Process.Signal(os.Interrupt))
		_ = weaver.Wait()
	}

	h.start("--expose", "--mode", "bridge", "--no-network-policies")
	waitFor(t, func() bool { return reaches("late", "db") })
}

// TestPoliciesWithoutFilter checks that a node that cannot enforce policies refuses the pods that they
// select, and reports such pods if they already run.
func TestPoliciesWithoutFilter(t *testing.T) {
	if !labtest.RequireOpenVSwitch(t) {
		return
	}
	state := filepath.Join(t.TempDir(), "state.yaml")
	require.NoError(t, os.WriteFile(state, []byte(policyState), 0o600))
	h, _ := newNode(t, "--mode", "fastdp", "--network-policies", state)
	r := h.runtime("pods", "1.0.0", nil)
	add := func(name string) error {
		c, err := h.Container(name)
		require.NoError(t, err)
		rt := eth0("c-"+name, c.Path())
		rt.Args = [][2]string{{"IgnoreUnknown", "1"}, {"K8S_POD_NAMESPACE", "shop"}, {"K8S_POD_NAME", name}}
		_, err = r.AddNetworkList(t.Context(), r.list, rt)
		return err
	}
	require.Regexp(t, "shop/db.*in mode fastdp.*EXPECT_NPC=0", add("db"))
	require.NoError(t, add("web"))

	require.NoError(t, os.WriteFile(state, []byte(policyState+"---\n{kind: NetworkPolicy, metadata: {name: all, namespace: shop}, spec: {podSelector: {}}}\n"), 0o600))
	waitFor(t, func() bool {
		out, passed := h.checkOutput()
		return !passed && strings.Contains(out, "network policies select pods on this host")
	})
}

func TestPolicyExplain(t *testing.T) {
	state := filepath.Join(t.TempDir(), "state.yaml")
	text := policyState + `---
{kind: Pod, metadata: {name: a, namespace: shop, labels: {app: db}}, status: {podIP: 10.32.0.9}}
`
	require.NoError(t, os.WriteFile(state, []byte(text), 0o600))
	out, _, code := run(t, exec.Command(weaverPath(t), "policy", "explain", "--state", state, "192.0.2.1", "shop/a:80"))
	require.Zero(t, code)
	require.Equal(t, "192.0.2.1 to 10.32.0.9, TCP port 80\ndenied: policy shop/db isolates shop/a (ingress), and has no rule for the connection\n", out)
	_, errs, code := run(t, exec.Command(weaverPath(t), "policy", "explain", "--state", state+"x", "192.0.2.1", "shop/a:80"))
	require.Equal(t, 1, code)
	require.Contains(t, errs, "--state: read "+state+"x: no such file or directory")
}
