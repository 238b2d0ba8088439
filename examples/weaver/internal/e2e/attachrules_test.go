package e2e

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/containernetworking/cni/pkg/types"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// ps returns the output of `weaver ps`, which has to run on the host.
func (h *host) ps(containers ...string) string {
	h.t.Helper()
	out, err := h.Command(h.t.Context(), weaverPath(h.t), append([]string{"ps", "--http-addr", h.socket()}, containers...)...).CombinedOutput()
	require.NoError(h.t, err, string(out))
	return string(out)
}

// awaitTrace repeats a trace until its output contains want, because names and paths take a moment to spread.
func (h *host) awaitTrace(want string, args ...string) (out string) {
	h.t.Helper()
	defer func() { h.t.Log(out) }()
	waitFor(h.t, func() bool {
		stdout, stderr, _ := h.weaver(append([]string{"trace"}, args...)...)
		out = stdout + stderr
		return strings.Contains(out, want)
	})
	return out
}

// TestAttachWithRules follows access rules from the command line to the commands that explain them.
//
//	a: web, job === db :b
func TestAttachWithRules(t *testing.T) {
	if !labtest.RequireKernel(t, lab.BridgeNetfilter, lab.EBPF) {
		return
	}
	t.Parallel()
	a, b := connected(t)
	for i, h := range []*host{a, b} {
		h.serveDNS()
		h.start("--name", fmt.Sprint("0a::", i+1), "--nickname", "ab"[i:i+1], "--flow-records", "--ipalloc-init", "consensus=2", fmt.Sprint("10.0.0.", 2-i))
		h.report() // ps needs the bridge, which a daemon creates after it has opened its socket
	}
	netns := func(h *host) string { // ps finds the namespaces of processes
		pid, _ := h.process()
		return "/proc/" + pid + "/ns/net"
	}
	web, job, db := netns(a), netns(a), netns(b)
	a.refuses(`--allow-to: invalid rule "db:99999"`, "attach", "--allow-to", "web,db:99999", job)
	a.refuses("--allow-from: empty list", "attach", "--allow-from", "", job)
	a.refuses(`"none" must be the whole list`, "attach", "--allow-to", "none", "--allow-to", "db", job)
	require.Empty(t, a.ps(job))
	a.says("attach", "--name", "web", web)
	a.says("attach", "--name", "job", "--allow-to", "db:5432,web:80", "--allow-to", "192.0.2.0/24:443", job)
	b.says("attach", "--name", "db", "--service", "data", "--allow-from", "web:5432", "--allow-to", "none", db)

	require.Contains(t, a.ps(), " allow-to=db:5432,web:80,192.0.2.0/24:443\n")
	require.Contains(t, b.ps(db), " allow-from=web:5432 allow-to=none\n")
	require.Contains(t, b.says("inspect", "db"), "Allow from: web:5432\n")
	require.Contains(t, b.says("status", "--json"), `"allowTo": "none"`)

	require.Contains(t, a.awaitTrace("nothing listens", "web", "db:5432"), "allow-from")
	a.awaitTrace("DROPPED at b, policy allow-from", "job", "db:5432")
	a.awaitTrace("DROPPED at a, policy allow-to", "job", "web:81")
	a.awaitTrace("the connection is denied", "job", "192.0.2.1:80")
	waitFor(t, func() bool {
		out := a.says("flows", "--denied")
		return strings.Contains(out, "no allow-from rule of db matches") && strings.Contains(out, "no allow-to rule of job matches")
	})

	for _, h := range []*host{a, b} {
		out, _ := h.checkOutput("--db-prefix", filepath.Join(h.dir, "db-"), "--timeout", "30s")
		require.Contains(t, out, "because a backend has access rules")
		require.NotRegexp(t, `(?m)^(warning|failed) +(traffic|firewall)`, out)
	}

	t.Log("attaching again changes only the lists that are given")
	b.says("attach", "--allow-from", "job:5432", db)
	require.Contains(t, b.ps(db), " allow-from=job:5432 allow-to=none\n")
	a.awaitTrace("nothing listens", "job", "db:5432")
	b.says("attach", "--allow-to", "any", db)
	require.Contains(t, b.ps(db), " allow-from=job:5432\n")
	b.refuses("nowhere", "attach", "--allow-from", "any", "--network", "nowhere", db)
	require.Contains(t, b.ps(db), " allow-from=job:5432\n", "a request that fails lifts nothing")

	t.Log("a doubtful rule gets a warning")
	_, stderr, _ := a.weaver("attach", "--allow-to", "db:53,internet", job)
	require.Contains(t, stderr, `WARNING: allow-to: rule "internet" is for a workload called internet`)

	t.Log("a rule that can never match is refused")
	a.refuses(`write "db:53/tcp,db:53/udp"`, "attach", "--allow-to", "db:53/tcp,udp", job)

	t.Log("a container's CNI arguments replace the lists of its network")
	cni := a.runtime("jobs", "1.0.0", map[string]any{"defaultRoute": false, "allowFrom": "none", "allowTo": "none"})
	task := eth0("task", netns(a))
	task.Args = [][2]string{{"WEAVE_ALLOW_TO", "db:0"}}
	_, err := cni.AddNetworkList(t.Context(), cni.list, task)
	requireCode(t, types.ErrInvalidNetworkConfig, `WEAVE_ALLOW_TO: invalid rule "db:0"`, err)
	task.Args = [][2]string{{"WEAVE_ALLOW_TO", "db:5432,web"}}
	cni.add(task)
	require.Contains(t, a.ps(task.NetNS), " allow-from=none allow-to=db:5432,web\n")
}

// TestRulesInRollback checks that the last release and this version read each other's stored lists.
func TestRulesInRollback(t *testing.T) {
	released := releasedWeaver(t)
	if !labtest.RequireKernel(t, lab.BridgeNetfilter, lab.EBPF) {
		return
	}
	t.Parallel()
	h := newServer(t)
	daemon := h.start()
	restart := func(program string) {
		end(t, daemon, syscall.SIGTERM)
		h.use(program)
		daemon = h.start()
	}
	netns := func() string {
		pid, _ := h.process()
		return "/proc/" + pid + "/ns/net"
	}
	kept, changed, tightened := netns(), netns(), netns()
	const list = "192.0.2.1:53,@internet:443,@refuse"
	h.says("attach", "--allow-to", list, kept)
	h.says("attach", "--allow-to", list, changed)
	h.says("attach", "--allow-to", "@internet", tightened)

	restart(released)
	require.Contains(t, h.ps(kept), " allow-to="+list+"\n")
	h.says("attach", "--allow-to", "db:53/tcp,udp", changed)
	h.says("attach", "--allow-to", "none", tightened)

	restart(weaverPath(t))
	require.Contains(t, h.ps(kept), " allow-to="+list+"\n")
	require.Contains(t, h.ps(changed), " allow-to=db:53/tcp,udp\n")
	h.says("attach", "--allow-to", "db:53/tcp,udp", changed)
	require.Contains(t, h.ps(tightened), " allow-to=none\n")
	out, _, _ := run(t, exec.Command(released, "inspect", kept, "--http-addr", h.socket()))
	require.Contains(t, out, "@internet:443", "the released client shows the list")
}
