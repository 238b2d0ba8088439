package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/containernetworking/cni/libcni"
	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/kernel/tchook"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// A podHost is a host with gatePolicies, whose pods are attached through CNI.
type podHost struct {
	*host
	cni      *runtime
	policies string // the path of the file
	process  *lab.Cmd
}

type pod struct {
	*lab.Namespace
	addr netip.Addr
}

func newPodHost(t *testing.T) *podHost {
	labtest.Heavy(t)
	t.Parallel()
	if !tchook.HasTCX() {
		labtest.Unavailable(t, errors.New("tcx needs root and Linux 6.6"))
	}
	h := &podHost{host: newServer(t)}
	h.policies = h.writeFile("policies.yaml", gatePolicies)
	h.launch()
	h.cni = h.runtime("pods", "1.0.0", nil)
	return h
}

func (h *podHost) launch() {
	h.process = h.start("--expose", "--mode", "bridge", "--network-policies", h.policies)
}

func (h *podHost) stopAndFlush() {
	end(h.t, h.process, syscall.SIGTERM)
	nfttest.Run(h.t, h.Namespace, "flush ruleset")
}

// add attaches a container with further CNI_ARGS.
func (h *podHost) add(name string, args ...[2]string) pod {
	ns := h.container(name)
	rt := eth0(name, ns.Path())
	rt.Args = append(args, [2]string{"IgnoreUnknown", "1"})
	var result types.Result
	require.NoError(h.t, h.Do(func() (err error) { // a chained plugin looks for the port in its own namespace
		result, err = h.cni.AddNetworkList(h.t.Context(), h.cni.list, rt)
		return err
	}))
	return pod{ns, netip.MustParseAddr(result.(*types100.Result).IPs[0].Address.IP.String())}
}

func (h *podHost) addPod(name string, args ...[2]string) pod {
	return h.add(name, append(args, [2]string{"K8S_POD_NAMESPACE", "shop"}, [2]string{"K8S_POD_NAME", name})...)
}

func (h *podHost) requireBlocked(from, to pod) {
	h.t.Helper()
	l, err := to.Listen("tcp", netip.AddrPortFrom(to.addr, 0).String())
	require.NoError(h.t, err)
	defer l.Close()
	ctx, cancel := context.WithTimeout(h.t.Context(), 300*time.Millisecond)
	defer cancel()
	_, err = from.DialContext(ctx, "tcp", l.Addr().String())
	require.Error(h.t, err)
}

// transfer returns how long it takes to send a number of bytes.
func (h *podHost) transfer(from, to pod, size int) time.Duration {
	l, err := to.Listen("tcp", netip.AddrPortFrom(to.addr, 0).String())
	require.NoError(h.t, err)
	defer l.Close()
	client, err := labtest.Dial(h.t.Context(), from.Namespace, l.Addr())
	require.NoError(h.t, err)
	defer client.Close()
	server, err := l.Accept()
	require.NoError(h.t, err)
	defer server.Close()
	began := time.Now()
	require.NoError(h.t, server.SetDeadline(began.Add(time.Minute)))
	go client.Write(make([]byte, size))
	_, err = io.ReadFull(server, make([]byte, size))
	require.NoError(h.t, err)
	return time.Since(began)
}

// TestBandwidthBesideLists chains the real plugin "bandwidth", which redirects a container's frames with an
// ingress qdisc. A busy machine can only make the transfers slower.
func TestBandwidthBesideLists(t *testing.T) {
	const bytesPerSecond = 1 << 20
	h := newPodHost(t)
	db, plain := h.addPod("db"), h.add("plain")
	h.cni.Path = append(h.cni.Path, filepath.Dir(labtest.RequireTool(t, "bandwidth", "containernetworking-plugins")))
	text, err := json.Marshal(map[string]any{"type": "bandwidth", "egressRate": 8 * bytesPerSecond, "egressBurst": bytesPerSecond})
	require.NoError(t, err)
	bandwidth, err := libcni.NetworkPluginConfFromBytes(text)
	require.NoError(t, err)
	h.cni.list.Plugins = append(h.cni.list.Plugins, bandwidth)

	web := h.addPod("web")
	job := h.add("job", [2]string{"WEAVE_ALLOW_TO", plain.addr.String()})
	require.Greater(t, h.transfer(web, db, bytesPerSecond), time.Second/2)
	require.Greater(t, h.transfer(job, plain, bytesPerSecond), time.Second/2)
	h.requireBlocked(web, plain)
	h.requireBlocked(job, web)
	h.stopAndFlush()
	h.requireBlocked(web, plain)
	h.requireBlocked(job, plain)
}

// TestAccessRulesDoNotOpenIsolatedPod restores the access rules of a pod while its policies are still unknown.
func TestAccessRulesDoNotOpenIsolatedPod(t *testing.T) {
	h := newPodHost(t)
	db := h.addPod("db", [2]string{"WEAVE_ALLOW_FROM", "10.32.0.0/12"})
	web, plain := h.addPod("web"), h.add("plain")
	requireReach(t, web.Namespace, db.Namespace, db.addr)
	h.requireBlocked(plain, db)

	h.stopAndFlush()
	require.NoError(t, os.Remove(filepath.Join(h.dir, "db-policies.json")))
	require.NoError(t, os.Remove(h.policies))
	h.launch()
	waitFor(t, func() bool {
		return strings.Contains(nfttest.Run(t, h.Namespace, "list tables"), "inet overweave-access-weave")
	})
	h.requireBlocked(plain, db)

	h.writeFile("policies.yaml", gatePolicies)
	waitFor(t, func() bool { return h.report().Policies.Repairs > 0 })
	requireReach(t, web.Namespace, db.Namespace, db.addr)
	h.requireBlocked(plain, db)
}

// TestGateRestoresChangedPolicies checks that a repair has the effects of all updates since the start.
func TestGateRestoresChangedPolicies(t *testing.T) {
	h := newPodHost(t)
	db, web, plain := h.addPod("db"), h.addPod("web"), h.add("plain")
	h.requireBlocked(web, plain)
	h.writeFile("policies.yaml", policyState)
	waitFor(t, func() bool { return h.report().Policies.Isolated == 1 })

	for _, damage := range []string{"flush ruleset", "flush table inet overweave-policy-weave", "delete table bridge overweave-policy-weave"} {
		before := h.report().Policies.Repairs
		nfttest.Run(t, h.Namespace, damage)
		h.requireBlocked(plain, db)
		waitFor(t, func() bool { return h.report().Policies.Repairs > before })
		requireReach(t, web.Namespace, db.Namespace, db.addr)
		requireReach(t, web.Namespace, plain.Namespace, plain.addr)
		h.requireBlocked(plain, db)
	}
}

// seals returns the number of seals among the host's tcx programs.
func (h *podHost) seals() (n int) {
	require.NoError(h.t, h.Do(func() error {
		links, err := net.Interfaces()
		for _, l := range links {
			sent, errSent := tchook.Programs(tchook.Ingress(l.Index))
			received, errReceived := tchook.Programs(tchook.Egress(l.Index))
			err = errors.Join(err, errSent, errReceived)
			for _, program := range append(sent, received...) {
				if program.Role == tchook.Seal {
					n++
				}
			}
		}
		return err
	}))
	return n
}

// TestPoliciesOffUnsealsFirst checks that no pod is left with a seal but without rules, which would cut the pod off.
func TestPoliciesOffUnsealsFirst(t *testing.T) {
	const pods = 12
	h := newPodHost(t)
	var last pod
	for i := range pods { // the policies isolate a pod whose labels are unknown
		last = h.addPod(fmt.Sprint("new", i))
	}
	plain, closed := h.add("plain"), h.add("closed", [2]string{"WEAVE_ALLOW_FROM", "none"})
	require.Greater(t, h.seals(), pods)

	end(t, h.process, syscall.SIGTERM)
	h.start("--expose", "--mode", "bridge", "--no-network-policies")
	waitFor(t, func() bool { return !strings.Contains(nfttest.Run(t, h.Namespace, "list tables"), "overweave-policy") })
	require.Equal(t, 1, h.seals(), "only the access rule needs a seal")
	requireReach(t, plain.Namespace, last.Namespace, last.addr)
	h.requireBlocked(plain, closed)
}

// TestPoliciesOnIsNoRepair turns policies on while pods run. A repair would cut the pods off until all have their seals.
func TestPoliciesOnIsNoRepair(t *testing.T) {
	h := newPodHost(t)
	db, web, plain := h.addPod("db"), h.addPod("web"), h.add("plain")
	end(t, h.process, syscall.SIGTERM)
	end(t, h.start("--expose", "--mode", "bridge", "--no-network-policies"), syscall.SIGTERM)

	h.launch()
	waitFor(t, func() bool { return h.report().Policies.Isolated == 2 })
	requireReach(t, web.Namespace, db.Namespace, db.addr)
	h.requireBlocked(plain, db)
	require.Zero(t, h.report().Policies.Repairs)
}
