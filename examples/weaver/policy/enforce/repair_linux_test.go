package enforce_test

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"regexp"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/podlab"
	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/examples/weaver/policy/policytest"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/hostnet/lists"
	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// slowFilter lets a test delay the repair.
type slowFilter struct {
	*lists.Filter
	hold sync.Mutex
}

func (f *slowFilter) Apply(u acl.Update) error {
	f.hold.Lock()
	defer f.hold.Unlock()
	return f.Filter.Apply(u)
}

// TestKernelEndsConnectionsOfALapse opens connections while the rules are missing. Pod a denies all
// ingress. After the repair, the denied connection must carry nothing, even if its server speaks first.
func TestKernelEndsConnectionsOfALapse(t *testing.T) {
	labtest.RequireTool(t, "nft", "nftables") // a later skip would leave the filter locked
	for name, flush := range map[string]string{
		"conntrack off": "flush ruleset",
		"conntrack on":  "flush ruleset; table inet other { chain c { ct state new; }; }",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			node, err := podlab.New(labtest.New(t), "node", netip.MustParsePrefix("10.32.0.254/12"))
			require.NoError(t, err)
			a, err := node.Pod("x/a", netip.PrefixFrom(addrA, 12))
			require.NoError(t, err)
			b, err := node.Pod("x/b", netip.PrefixFrom(addrB, 12))
			require.NoError(t, err)
			ns, err := os.Open(node.Path())
			require.NoError(t, err)
			defer ns.Close()
			require.NoError(t, node.Do(lists.BridgeNetfilter))
			settings := lists.Config{NetNS: int(ns.Fd())}
			filter := &slowFilter{Filter: lists.NewFilter(settings)}
			e, stop := start(t, enforce.Config{Filter: filter, Guard: lists.NewGuard(settings)})
			defer stop()
			e.Sync(policy.Objects{Policies: []policy.Policy{denyAll}}, nil)
			require.NoError(t, e.Attach(t.Context(), policy.Endpoint{ID: "1", Pod: podA, Addrs: a.Addrs, Port: a.Port, MAC: a.MAC}))

			// Each pod listens only once. A child process of the other subtest shares the listener until it
			// calls exec, so the port may still be in use after Close.
			listeners := map[*podlab.Pod]net.Listener{}
			for _, pod := range []*podlab.Pod{a, b} {
				listeners[pod], err = pod.Listen("tcp", netip.AddrPortFrom(pod.Addrs[0], 80).String())
				require.NoError(t, err)
				defer listeners[pod].Close()
			}
			connect := func(from, to *podlab.Pod) [2]net.Conn {
				l := listeners[to]
				client, err := from.DialContext(t.Context(), "tcp", l.Addr().String())
				require.NoError(t, err)
				server, err := l.Accept()
				require.NoError(t, err)
				t.Cleanup(func() { _, _ = client.Close(), server.Close() })
				return [2]net.Conn{client, server}
			}
			carries := func(from, to net.Conn, limit time.Duration) bool {
				_, err := from.Write([]byte{1})
				require.NoError(t, err)
				require.NoError(t, to.SetReadDeadline(time.Now().Add(limit)))
				_, err = io.ReadFull(to, make([]byte, 1))
				return err == nil
			}
			before := connect(a, b)
			filter.hold.Lock()
			nfttest.Run(t, node.Namespace, flush)
			allowed, denied := connect(a, b), connect(b, a)
			filter.hold.Unlock()
			require.Eventually(t, func() bool { return e.Status().Repairs > 0 }, patience, time.Millisecond)
			require.NoError(t, e.Attach(t.Context(), policy.Endpoint{ID: "1", Pod: podA, Addrs: a.Addrs, Port: a.Port, MAC: a.MAC})) // waits for the rules

			require.False(t, carries(denied[1], denied[0], 200*time.Millisecond))
			require.False(t, carries(denied[0], denied[1], 200*time.Millisecond))
			require.True(t, carries(before[1], before[0], patience))
			require.True(t, carries(allowed[0], allowed[1], patience))
			require.True(t, carries(allowed[1], allowed[0], patience))

			repairs := e.Status().Repairs
			nfttest.Run(t, node.Namespace, "flush set bridge overweave-policy ports")
			require.Eventually(t, func() bool { return e.Status().Repairs > repairs }, patience, time.Millisecond, "the guard is checked too")
		})
	}
}

// TestKernelTablesAreRepaired damages the tables of the filter and of the guard in several ways.
func TestKernelTablesAreRepaired(t *testing.T) {
	node, err := podlab.New(labtest.New(t), "node", netip.MustParsePrefix("10.32.0.254/12"))
	require.NoError(t, err)
	a, err := node.Pod("x/a", netip.PrefixFrom(addrA, 12))
	require.NoError(t, err)
	ns, err := os.Open(node.Path())
	require.NoError(t, err)
	defer ns.Close()
	settings := lists.Config{NetNS: int(ns.Fd())}
	e, stop := start(t, enforce.Config{Filter: lists.NewFilter(settings), Guard: lists.NewGuard(settings)})
	defer stop()
	e.Sync(policy.Objects{Policies: []policy.Policy{denyAll}}, nil)
	require.NoError(t, e.Attach(t.Context(), policy.Endpoint{ID: "1", Pod: podA, Addrs: a.Addrs, Port: a.Port, MAC: a.MAC}))
	want := nfttest.List(t, node.Namespace)
	for _, table := range []string{"inet overweave-policy", "bridge overweave-policy"} {
		chain := regexp.MustCompile(`chain (\S+) \{\s+type `).FindStringSubmatch(nfttest.Run(t, node.Namespace, "list table "+table))[1]
		for _, damage := range []string{"delete table " + table, "flush table " + table, "insert rule " + table + " " + chain + " accept"} {
			before := e.Status().Repairs
			nfttest.Run(t, node.Namespace, damage)
			require.Eventually(t, func() bool { return e.Status().Repairs > before }, patience, time.Millisecond, damage)
			require.NoError(t, e.Attach(t.Context(), policy.Endpoint{ID: "1", Pod: podA, Addrs: a.Addrs, Port: a.Port, MAC: a.MAC})) // waits for the rules
			require.Equal(t, want, nfttest.List(t, node.Namespace), damage)
		}
	}
}

// TestKernelEndedConnectionsStayEnded lets pod b connect while the rules take it for the previous owner of
// its address. Pod a may connect to anything, so its packets would be allowed as a new connection.
func TestKernelEndedConnectionsStayEnded(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	addrs := func(n int) []netip.Prefix {
		return []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("10.32.0.%d/12", n)), netip.MustParsePrefix(fmt.Sprintf("fd00::%d/64", n))}
	}
	node, err := podlab.New(labtest.New(t), "node", addrs(254)...)
	require.NoError(t, err)
	a, err := node.Pod("x/a", addrs(1)...)
	require.NoError(t, err)
	b, err := node.Pod("x/b", addrs(2)...)
	require.NoError(t, err)
	ns, err := os.Open(node.Path())
	require.NoError(t, err)
	defer ns.Close()
	require.NoError(t, node.Do(lists.BridgeNetfilter))
	friends := denyAll
	friends.Rules[policy.Ingress] = []policy.Rule{{Peers: []policy.Peer{{Pods: &policy.Selector{}}}}}
	run := func(owner string) (*enforce.Enforcer, func()) {
		e, stop := start(t, enforce.Config{Filter: lists.NewFilter(lists.Config{NetNS: int(ns.Fd())})})
		e.Sync(policy.Objects{Policies: []policy.Policy{friends}, Pods: []policy.Pod{{NamespacedName: policytest.Name(owner), Addrs: b.Addrs}}}, nil)
		require.NoError(t, e.Attach(t.Context(), policy.Endpoint{ID: "1", Pod: podA, Addrs: a.Addrs}))
		return e, stop
	}
	// dial returns a socket that sends from a fixed address and port to another.
	dial := func(pod *podlab.Pod, network string, from, to netip.AddrPort) (conn net.Conn) {
		local := map[string]net.Addr{"tcp": net.TCPAddrFromAddrPort(from), "udp": net.UDPAddrFromAddrPort(from)}[network]
		remote := to.String()
		if local == nil {
			local, remote = &net.IPAddr{IP: from.Addr().AsSlice()}, to.Addr().String()
		}
		require.NoError(t, pod.Do(func() (err error) { conn, err = (&net.Dialer{LocalAddr: local}).Dial(network, remote); return err }))
		t.Cleanup(func() { _ = conn.Close() })
		return conn
	}
	e, stop := run("x/old")
	type flow struct{ client, server net.Conn }
	var flows []flow
	for i := range a.Addrs {
		client, server := netip.AddrPortFrom(b.Addrs[i], 1000), netip.AddrPortFrom(a.Addrs[i], 40000)
		for _, network := range []string{"udp", "ip:253"} {
			flows = append(flows, flow{dial(b, network, client, server), dial(a, network, server, client)})
		}
		l, err := a.Listen("tcp", server.String())
		require.NoError(t, err)
		defer l.Close()
		f := flow{client: dial(b, "tcp", client, server)}
		f.server, err = l.Accept()
		require.NoError(t, err)
		defer f.server.Close()
		flows = append(flows, f)
	}
	carries := func(from, to net.Conn, limit time.Duration) bool {
		_, err := from.Write([]byte("data"))
		require.NoError(t, err)
		require.NoError(t, to.SetReadDeadline(time.Now().Add(limit)))
		_, err = to.Read(make([]byte, 100))
		return err == nil
	}
	requireOpen := func() {
		for _, f := range flows {
			require.True(t, carries(f.client, f.server, patience), "%T %s", f.client, f.client.LocalAddr())
			require.True(t, carries(f.server, f.client, patience), "%T %s", f.client, f.client.LocalAddr())
		}
	}
	requireEnded := func() {
		for _, f := range flows {
			require.False(t, carries(f.server, f.client, 50*time.Millisecond), "%T %s", f.client, f.client.LocalAddr())
			require.False(t, carries(f.client, f.server, 50*time.Millisecond), "%T %s", f.client, f.client.LocalAddr())
		}
	}
	requireOpen()

	began := time.Now()
	e.DeletePod(policytest.Name("x/old"))
	e.SetPod(policy.Pod{NamespacedName: policytest.Name("y/b"), Addrs: b.Addrs})
	require.Eventually(t, func() bool {
		ended := 0
		err := conntrack.Dump(int(ns.Fd()), func(page []conntrack.Entry) {
			for _, e := range page {
				if conntrack.Mark(e.Mark) == conntrack.PolicyMark {
					ended++
				}
			}
		})
		return err == nil && ended >= len(flows)
	}, patience, 20*time.Millisecond)
	t.Log("the connections ended after", time.Since(began))
	requireEnded()
	stop()
	_, stop = run("y/b")
	requireEnded()
	stop()

	_, stop = run("x/b") // which the policy allows
	defer stop()
	requireOpen()
	nfttest.Reload(t, node.Namespace)
}
