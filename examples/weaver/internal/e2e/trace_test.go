package e2e

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/demo"
	"github.com/overweave/overweave/examples/weaver/internal/trace"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// tracedCluster starts three hosts in a row, each with a container: the second one relays between the others.
func tracedCluster(t *testing.T, flags ...string) (context.Context, []*demo.Host) {
	t.Helper()
	return hostsInRow(t, "tell nobody", flags...)
}

// hostsInRow is tracedCluster with a given password.
func hostsInRow(t *testing.T, password string, flags ...string) (context.Context, []*demo.Host) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	t.Cleanup(cancel)
	cluster, err := demo.NewCluster(demo.ClusterConfig{Hosts: 3, Password: password, Daemon: weaverPath(t), Flags: flags})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, cluster.Close()) })
	hosts := cluster.Hosts
	blackhole(t, hosts[0], hosts[2].Underlay)
	blackhole(t, hosts[2], hosts[0].Underlay)
	for _, h := range hosts {
		require.NoError(t, h.Launch(ctx))
	}
	for _, h := range hosts {
		require.NoError(t, h.Attach(ctx))
	}
	require.NoError(t, hosts[0].Reach(ctx, hosts[2].Address.Addr()))
	return ctx, hosts
}

// traced runs the trace command on a host, and returns its result and whether it reported that the packet has arrived. It repeats a
// trace in which a host did not answer in time.
func traced(t *testing.T, h *demo.Host, args ...string) (r trace.Result, arrived bool) {
	t.Helper()
	waitFor(t, func() bool {
		out, errs, code := weaver(t, h, append([]string{"trace", "--json"}, args...)...)
		if strings.Contains(errs, "no response from") {
			return false
		}
		r = trace.Result{}
		require.NoError(t, json.Unmarshal([]byte(out), &r), errs)
		arrived = code == 0
		return !slices.ContainsFunc(r.Hops, func(hop trace.Hop) bool { return hop.Silent != "" })
	})
	return r, arrived
}

// requirePath repeats a trace until the packet and its reply are seen at all points of the given hosts,
// and returns the summary. On a busy machine a reply can be late, and a link can fall back briefly.
func requirePath(t *testing.T, h *demo.Host, overlay string, hosts []string, args ...string) string {
	t.Helper()
	var r trace.Result
	waitFor(t, func() bool {
		var arrived bool
		r, arrived = traced(t, h, args...)
		complete := arrived && slices.EqualFunc(r.Hops, hosts, func(hop trace.Hop, host string) bool {
			return hop.Host == host && !slices.ContainsFunc(hop.Points, func(p trace.Point) bool {
				return p.Visible && (p.Sent < 0 || p.Answered < 0) || p.Fault != "" || p.Kind == trace.Overlay && p.Name != overlay
			})
		})
		if !complete {
			t.Logf("incomplete trace: %+v", r)
		}
		return complete
	})
	return r.Summary
}

var wholeRow = []string{"host1", "host2", "host3"}

func TestTrace(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	labtest.Require(t)
	ctx, hosts := tracedCluster(t, "--mode", "bridge")
	first, last := hosts[0], hosts[2]
	says := func(want string, h *demo.Host, path []string, args ...string) {
		t.Helper()
		waitFor(t, func() bool { // the captures can see a reply that is too late for the probe
			summary := requirePath(t, h, "sleeve2", path, args...)
			t.Log(summary)
			return strings.Contains(summary, want)
		})
	}
	says("answered after", first, wholeRow, "c1", "c3")
	l, err := last.Container.Listen("tcp4", last.Address.Addr().String()+":80")
	require.NoError(t, err)
	defer l.Close()
	says("answered after", hosts[1], wholeRow, "c1.weave.local", last.Address.Addr().String(), "TCP/80") // asked from another host
	says("nothing listens on tcp/81 in c3", first, wholeRow, "c1", "c3", "81")
	says("nothing listens on udp/81 in c2", first, wholeRow[:2], "c1", "c2", "udp/81")

	t.Run("live", func(t *testing.T) {
		defer repeatedly(ctx, func(ctx context.Context) { _, _ = first.Ping(ctx, last.Address.Addr(), 1) })()
		require.Equal(t, "arrived and was answered", requirePath(t, last, "sleeve2", wholeRow, "--live", "c1", "c3"))
		out, errs, code := weaver(t, first, "trace", "--live", "--wait", "1s", "c1", "c3", "udp/9")
		require.Equal(t, 1, code, out)
		require.Contains(t, errs, "saw no udp/9 packet")
	})
	t.Run("live with a slow reply", func(t *testing.T) {
		server, err := last.Container.ListenPacket("udp4", last.Address.Addr().String()+":7")
		require.NoError(t, err)
		defer server.Close()
		go func() {
			for {
				_, from, err := server.ReadFrom(make([]byte, 1))
				if err != nil {
					return
				}
				time.AfterFunc(800*time.Millisecond, func() { _, _ = server.WriteTo([]byte{0}, from) })
			}
		}()
		defer repeatedly(ctx, func(ctx context.Context) { // each request has a new port, and so its own reply
			if conn, err := first.Container.DialContext(ctx, "udp4", server.LocalAddr().String()); err == nil {
				_, _ = conn.Write([]byte{0})
				_ = conn.SetReadDeadline(time.Now().Add(2 * time.Second))
				_, _ = conn.Read(make([]byte, 1))
				_ = conn.Close()
			}
		})()
		require.Equal(t, "arrived and was answered", requirePath(t, last, "sleeve2", wholeRow, "--live", "c1", "c3", "udp/7"))
	})
	t.Run("dropped", func(t *testing.T) { testDrops(ctx, t, hosts) })
}

// repeatedly calls send in the background until stop is called.
func repeatedly(ctx context.Context, send func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var sender sync.WaitGroup
	sender.Go(func() {
		for tick := time.Tick(10 * time.Millisecond); ctx.Err() == nil; <-tick {
			send(ctx)
		}
	})
	return func() { cancel(); sender.Wait() }
}

// testDrops breaks the network in different ways. Each must be named.
func testDrops(ctx context.Context, t *testing.T, hosts []*demo.Host) {
	first, middle, last := hosts[0], hosts[1], hosts[2]
	requireDrop := func(says string, args ...string) {
		t.Helper()
		r, ok := traced(t, first, args...)
		require.False(t, ok, "%+v", r)
		require.Contains(t, r.Summary, says, "%+v", r)
	}
	requireDrop("no host has the address 10.32.9.9; if a container has added it by itself", "c1", "10.32.9.9")
	requireDrop("larger than the container's MTU", "c1", "c3", "--size", "1400")

	drop := func(in interface{ Do(func() error) error }, family nftables.TableFamily, hook *nftables.ChainHook) (remove func()) {
		t.Helper()
		table := &nftables.Table{Name: "test", Family: family}
		change := func(f func(*nftables.Conn)) {
			require.NoError(t, in.Do(func() error {
				conn, err := nftables.New()
				require.NoError(t, err)
				f(conn)
				return conn.Flush()
			}))
		}
		change(func(c *nftables.Conn) {
			c.AddTable(table)
			chain := c.AddChain(&nftables.Chain{Name: "all", Table: table, Type: nftables.ChainTypeFilter, Hooknum: hook, Priority: nftables.ChainPriorityFilter})
			c.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{&expr.Verdict{Kind: expr.VerdictDrop}}})
		})
		return func() { change(func(c *nftables.Conn) { c.DelTable(table) }) }
	}
	remove := drop(last.Container, nftables.TableFamilyIPv4, nftables.ChainHookInput)
	r, ok := traced(t, first, "c1", "c3")
	require.True(t, ok)
	require.Contains(t, r.Summary, "arrived at c3, which did not reply; check the container's own firewall")
	remove()
	remove = drop(last, nftables.TableFamilyBridge, nftables.ChainHookForward)
	requireDrop("between host3, bridge weave and host3, container", "c1", "c3")
	remove()
	remove = drop(first, nftables.TableFamilyBridge, nftables.ChainHookForward)
	requireDrop("between host1, container", "c1", "c3")
	remove()

	set := func(change func(netlink.Link) error) {
		require.NoError(t, last.Container.Do(func() error {
			link, err := netlink.LinkByName("ethwe")
			require.NoError(t, err)
			return change(link)
		}))
	}
	set(netlink.LinkSetDown)
	requireDrop("between host3, bridge weave and host3, container", "c1", "c3")
	set(netlink.LinkSetUp)
	require.NoError(t, first.Reach(ctx, last.Address.Addr()))

	require.NoError(t, middle.Kill())
	waitFor(t, func() bool { r, err := first.Client.Report(ctx); return err == nil && len(r.Router.Peers) == 1 })
	requireDrop("it is in the range of host3, which is unreachable", "c1", last.Address.Addr().String())
	_, errs, _ := weaver(t, first, "trace", "c1", "c4")
	require.Contains(t, errs, `no host has a container "c4"`)
}

// TestTracePolicies checks that a trace names the network policy that denies a connection.
func TestTracePolicies(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	labtest.Require(t)
	state := filepath.Join(t.TempDir(), "state.yaml")
	require.NoError(t, os.WriteFile(state, []byte(policyState+"---\n"+
		"{kind: NetworkPolicy, metadata: {name: quiet, namespace: shop}, spec: {podSelector: {matchLabels: {app: quiet}}, policyTypes: [Egress]}}\n---\n"+
		"{kind: Pod, metadata: {name: quiet, namespace: shop, labels: {app: quiet}}}\n"), 0o600))
	ctx, c := newCluster(t, "", "--mode", "bridge", "--network-policies", state)
	pods := []string{"quiet", "db"}
	for _, h := range c.Hosts {
		require.NoError(t, h.Launch(ctx))
	}
	for i, h := range c.Hosts {
		_, err := h.Client.Attach(ctx, api.AttachRequest{NetNS: h.Container.Path(), ID: pods[i], Pod: &api.Pod{Namespace: "shop", Name: pods[i]}})
		require.NoError(t, err)
	}
	quiet, db := c.Hosts[0], c.Hosts[1]
	waitFor(t, func() bool { r, err := quiet.Client.Report(ctx); return err == nil && len(r.Router.Peers) == 2 })
	r, ok := traced(t, quiet, "shop/quiet", "shop/db", "tcp/5432")
	require.False(t, ok)
	require.Contains(t, r.Summary, "policy shop/quiet isolates shop/quiet (egress)", "%+v", r)

	require.NoError(t, os.WriteFile(state, []byte(policyState), 0o600))
	waitFor(t, func() bool {
		r, ok = traced(t, db, "shop/quiet", "shop/db", "tcp/5432")
		return strings.Contains(r.Summary, "policy shop/db isolates shop/db (ingress)")
	})
	require.False(t, ok)
}

// TestKernelTrace traces packets that the datapath in the kernel forwards.
func TestKernelTrace(t *testing.T) {
	if !labtest.RequireKernel(t, lab.OpenVSwitch, lab.ESP) {
		return
	}
	for _, mode := range []string{"bridged_fastdp", "fastdp"} {
		t.Run(mode, func(t *testing.T) {
			ctx, hosts := tracedCluster(t, "--mode", mode)
			waitFor(t, func() bool {
				return link(ctx, hosts[0], hosts[1]) == "fastdp2, encrypted" && link(ctx, hosts[1], hosts[2]) == "fastdp2, encrypted"
			})
			requirePath(t, hosts[0], "fastdp2", wholeRow, "c1", "c3")
			r, ok := traced(t, hosts[0], "c1", "10.32.9.9")
			require.False(t, ok)
			require.Contains(t, r.Summary, "no host has the address 10.32.9.9")
		})
	}
}
