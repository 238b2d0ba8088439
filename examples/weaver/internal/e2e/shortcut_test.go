package e2e

import (
	"context"
	"encoding/json"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	bpflink "github.com/cilium/ebpf/link"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/trace"
	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/hostnet/lists"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// shortcutHosts starts two hosts with the given flags, and a stream between their containers.
func shortcutHosts(t *testing.T, flagsA, flagsB string) (a, b *member, s *labtest.Stream) {
	t.Parallel()
	labtest.RequireUsers(t) // eBPF is not permitted in a user namespace
	const common = vxlanMode + " " + onlyTunnels + " "
	m := tunnelHosts(t, "10.99.0.%d", common+flagsA, common+flagsB)
	awaitOverlay(t, "fastdp2", m[0], m[1])
	return m[0], m[1], labtest.NewStream(t, m[0].container, m[1].container, m[1].addr.Addr())
}

// awaitShortcut waits until more frames have bypassed the bridge in both directions.
func (m *member) awaitShortcut() {
	m.t.Helper()
	old := m.report().Shortcut
	waitFor(m.t, func() bool {
		now := m.report().Shortcut
		return now.Active && now.Sent.Frames > old.Sent.Frames && now.Received.Frames > old.Received.Frames
	})
}

// awaitProgram waits until a port has the shortcut's program, which only the ports of active containers get.
func (m *member) awaitProgram(port string) {
	m.t.Helper()
	waitFor(m.t, func() (attached bool) {
		require.NoError(m.t, m.Do(func() error {
			device, err := net.InterfaceByName(port)
			if err != nil {
				return err
			}
			found, err := bpflink.QueryPrograms(bpflink.QueryOptions{Target: device.Index, Attach: ebpf.AttachTCXIngress})
			attached = err == nil && len(found.Programs) > 0
			return err
		}))
		return attached
	})
}

func (m *member) awaitNoShortcut(reason string) {
	m.t.Helper()
	waitFor(m.t, func() bool { return strings.Contains(m.report().Shortcut.Reason, reason) })
}

// awaitDirect waits until tunnel packets bypass the host's IP stack as far as the kernel permits.
func (h *host) awaitDirect() {
	h.t.Helper()
	require.EventuallyWithT(h.t, func(t *assert.CollectT) {
		r := h.report()
		require.Len(t, r.Router.Connections, 1)
		if l := r.Router.Connections[0].Link; !strings.HasPrefix(l.KernelPathReason, "this kernel") {
			require.Equal(t, "ebpf-direct", l.KernelPath, "%s %+v", l.KernelPathReason, r.Shortcut)
		}
	}, waitAtMost, lookEvery)
}

func TestShortcutIsDirectByDefault(t *testing.T) {
	tool := labtest.RequireTool(t, "nft", "nftables")
	a, b, s := shortcutHosts(t, "", "--shortcut=auto --ipv6 --expose")
	a.awaitDirect()
	b.awaitDirect()
	const rule = "table ip admin { chain out { type filter hook output priority 0; udp dport 6784 ip dscp set ef; }; }"
	require.NoError(t, a.Command(t.Context(), tool, rule).Run())
	waitFor(t, func() bool {
		out, _, _ := run(t, exec.Command(weaverPath(t), "status", "connections", "--http-addr", a.socket()))
		return strings.Contains(out, `not ebpf-direct: rule 1 in chain "out" of table ip "admin"`)
	})
	s.GoOn()
	require.NoError(t, a.Command(t.Context(), tool, "delete table ip admin").Run())
	a.awaitDirect()
	s.GoOn()
}

func TestShortcut(t *testing.T) {
	labtest.Heavy(t)
	a, b, s := shortcutHosts(t, "--shortcut=direct", "--shortcut=on --ipv6 --expose")
	a.awaitShortcut()
	b.awaitShortcut()
	command := func(m *member, args ...string) string {
		out, _, _ := run(t, exec.Command(weaverPath(t), append(args, "--http-addr", m.socket())...))
		return out
	}
	waitFor(t, func() bool { return strings.Contains(command(a, "status", "connections"), " path=ebpf-direct") })
	waitFor(t, func() bool { return strings.Contains(command(b, "status", "connections"), " path=ebpf\n") })
	waitFor(t, func() bool { return strings.Contains(command(b, "status"), "Shortcut: in use") })

	sent, received := a.linkTo(b).Sent.Bytes, b.linkTo(a).Received.Bytes
	decapsulated := a.linkTo(b).Received.Bytes
	requireDownload(t, b, a)
	requireDownload(t, a, b)
	waitFor(t, func() bool {
		l := a.linkTo(b)
		return l.Sent.Bytes > sent+128<<10 && b.linkTo(a).Received.Bytes > received+128<<10 && l.Received.Bytes > decapsulated+128<<10
	})

	// A trace captures on the containers' ports, which frames on the shortcut do not pass.
	var r trace.Result
	waitFor(t, func() bool { // a host may be too slow to respond
		r = trace.Result{}
		_ = json.Unmarshal([]byte(command(a, "trace", "--json", a.addr.Addr().String(), b.addr.Addr().String())), &r)
		return len(r.Hops) == 2 && r.Hops[0].Silent+r.Hops[1].Silent == ""
	})
	for _, hop := range r.Hops {
		for _, p := range hop.Points {
			require.True(t, !p.Visible || p.Sent >= 0, "%+v", p)
		}
	}
	b.awaitShortcut()

	// The bridge takes over when the programs vanish with their process.
	end(t, a.daemon, syscall.SIGKILL)
	end(t, b.daemon, syscall.SIGKILL)
	s.GoOn()
}

// TestShortcutObeysPolicies installs the rules of the real policy code behind the daemon's back, so
// only the shortcut's own check of the rules can stop it.
func TestShortcutObeysPolicies(t *testing.T) {
	labtest.Heavy(t)
	a, b, _ := shortcutHosts(t, "--shortcut=encapsulate", "--shortcut=direct")
	to := netip.AddrPortFrom(b.addr.Addr(), 80).String()
	l, err := b.container.Listen("tcp4", to)
	require.NoError(t, err)
	defer l.Close()
	reaches := func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		conn, err := a.container.DialContext(ctx, "tcp4", to)
		if err == nil {
			_ = conn.Close()
		}
		return err == nil
	}
	isolate := func(m *member, direction policy.Direction) (apply, remove func() error) {
		c, name := policy.NewCompiler(), policy.NamespacedName{Namespace: "shop", Name: "db"}
		p := policy.Policy{NamespacedName: name}
		p.Isolate[direction] = true
		c.SetPolicy(p)
		c.SetPod(policy.Pod{NamespacedName: name})
		c.Attach(policy.Endpoint{ID: "c", Pod: name, Addrs: []netip.Addr{m.addr.Addr()}})
		f := lists.NewFilter(lists.Config{Table: "test"})
		return func() error { return f.Apply(c.Rules()) }, f.Remove
	}
	enforce := func(m *member, apply, remove func() error) {
		t.Helper()
		m.awaitShortcut()
		require.NoError(t, m.Do(lists.BridgeNetfilter))
		require.NoError(t, m.Do(apply))
		m.awaitNoShortcut(`"test"`)
		require.False(t, reaches())
		require.NoError(t, m.Do(remove))
		waitFor(t, reaches)
	}
	apply, remove := isolate(a, policy.Egress)
	enforce(a, apply, remove)
	apply, remove = isolate(b, policy.Ingress)
	enforce(b, apply, remove)

	guard := lists.NewGuard(lists.Config{Table: "test"})
	other := acl.Endpoint{Port: a.report().Attachments[0].Port, MAC: net.HardwareAddr{2, 0, 0, 0, 0, 9}, OpenIngress: true} // the container now spoofs
	enforce(a, func() error { return guard.Reset([]acl.Endpoint{other}) }, guard.Remove)
}

func TestShortcutYieldsToFeatures(t *testing.T) {
	labtest.Heavy(t)
	state := filepath.Join(t.TempDir(), "state.yaml")
	require.NoError(t, os.WriteFile(state, []byte(policyState), 0o600))
	a, b, s := shortcutHosts(t, "--flow-records", "--network-policies="+state)
	a.awaitNoShortcut("flow records")
	b.awaitNoShortcut("network policies")
	awaitOffloads(t, a, b)
	s.GoOn()
	for _, m := range []*member{a, b} {
		require.Zero(t, m.report().Shortcut.Sent)
		require.Zero(t, m.report().Shortcut.Received)
	}
	waitFor(t, func() bool { return a.linkTo(b).KernelPath == "bridge" })
}
