//go:build soak

package e2e

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/paths"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

var (
	chaosRounds = flag.Int("rounds", 30, "how many rounds of faults TestChaos causes")
	chaosSeed   = flag.Uint64("seed", 1, "selects the faults of TestChaos")
)

// chaosHost is a host of TestChaos. It has one permanent container, and one that is replaced.
type chaosHost struct {
	*host
	daemon    *lab.Cmd
	public    netip.Addr // as other hosts see it
	behindNAT bool
	fixed     *lab.Namespace
	socket    net.PacketConn  // in fixed
	stream    *labtest.Stream // from fixed to the next host
	replaced  string          // ID of the other container
}

// chaosFaults act on host h, and may involve another host. They return their repair.
var chaosFaults = map[string]func(h, other *chaosHost) (repair func()){
	"stop": func(h, _ *chaosHost) func() { return h.restart(syscall.SIGTERM) },
	"kill": func(h, _ *chaosHost) func() { return h.restart(syscall.SIGKILL) },
	"freeze": func(h, _ *chaosHost) func() {
		require.NoError(h.t, h.daemon.Process.Signal(syscall.SIGSTOP))
		return func() { require.NoError(h.t, h.daemon.Process.Signal(syscall.SIGCONT)) }
	},
	"isolate": func(h, _ *chaosHost) func() { return h.drop() },
	"no UDP":  func(h, _ *chaosHost) func() { return h.drop(anyUDP...) },
	"no TCP": func(h, _ *chaosHost) func() {
		return h.drop(&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1}, &expr.Cmp{Register: 1, Data: []byte{syscall.IPPROTO_TCP}})
	},
	"one way": func(h, other *chaosHost) func() {
		return h.drop(&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: 12, Len: 4}, &expr.Cmp{Register: 1, Data: other.public.AsSlice()})
	},
	"loss": func(h, _ *chaosHost) func() {
		return h.drop(&expr.Numgen{Register: 1, Modulus: 3, Type: 1}, &expr.Cmp{Register: 1, Data: make([]byte, 4)}) // type 1 is random
	},
	"small MTU": func(h, _ *chaosHost) func() {
		length := &expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: 2, Len: 2}
		return h.drop(length, &expr.Cmp{Op: expr.CmpOpGt, Register: 1, Data: binaryutil.BigEndian.PutUint16(1300)})
	},
	"flush rules": func(h, _ *chaosHost) func() {
		h.nft((*nftables.Conn).FlushRuleset)
		return func() {}
	},
}

func (h *chaosHost) restart(signal syscall.Signal) (repair func()) {
	end(h.t, h.daemon, signal)
	return func() { h.daemon = h.start() }
}

// drop drops the matching packets that the host sends or receives on its uplink.
func (h *chaosHost) drop(match ...expr.Any) (repair func()) {
	table := &nftables.Table{Name: "chaos", Family: nftables.TableFamilyIPv4}
	h.nft(func(c *nftables.Conn) {
		c.AddTable(table)
		for key, hook := range map[expr.MetaKey]*nftables.ChainHook{
			expr.MetaKeyIIFNAME: nftables.ChainHookPrerouting, expr.MetaKeyOIFNAME: nftables.ChainHookPostrouting,
		} {
			chain := c.AddChain(&nftables.Chain{Name: fmt.Sprint("hook", *hook), Table: table, Type: nftables.ChainTypeFilter, Hooknum: hook, Priority: nftables.ChainPriorityRaw})
			uplink := []expr.Any{&expr.Meta{Key: key, Register: 1}, &expr.Cmp{Register: 1, Data: []byte("eth0\x00")}}
			c.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: slices.Concat(uplink, match, []expr.Any{&expr.Verdict{Kind: expr.VerdictDrop}})})
		}
	})
	return func() { h.nft(func(c *nftables.Conn) { c.DelTable(table) }) }
}

// chaosCluster is four public hosts and one host behind NAT.
type chaosCluster struct {
	t         *testing.T
	hosts     []*chaosHost
	addresses map[string]netip.Addr // of the attached containers, by ID
	created   int
}

func newChaosCluster(t *testing.T) *chaosCluster {
	n := &internet{t: t, lab: labtest.New(t)}
	var err error
	n.public, err = n.lab.Switch("public")
	require.NoError(t, err)
	c := &chaosCluster{t: t, addresses: map[string]netip.Addr{}}
	for number := 1; number <= 5; number++ {
		h := &chaosHost{public: netip.AddrFrom4([4]byte{198, 51, 100, byte(number)}), behindNAT: number == 5}
		if h.behindNAT {
			r := n.router(number, keepPorts)
			h.host = addHost(t, n.lab, r.inside(11).String())
			join(t, r.lan, h.host)
			require.NoError(t, h.Do(func() error { return netlink.RouteAdd(&netlink.Route{Gw: r.inside(1).AsSlice()}) }))
		} else {
			h.host = addHost(t, n.lab, h.public.String())
			join(t, n.public, h.host)
		}
		h.serveDNS()
		h.args = append(h.args, "--mode", "bridge", "--name", fmt.Sprint("0a::", number), "--nickname", fmt.Sprint("h", number),
			"--resolv-conf", "/dev/null", "--password", randomPassword, "--ipalloc-init", "seed=0a::1,0a::2,0a::3,0a::4,0a::5", "198.51.100.1", "198.51.100.2")
		h.daemon = h.start()
		c.hosts = append(c.hosts, h)
	}

	// A new host waits for its peers before it attaches a container.
	for _, h := range c.hosts {
		h.fixed = c.attach(h)
		h.socket, err = h.fixed.ListenPacket("udp4", ":7000")
		require.NoError(t, err)
		t.Cleanup(func() { _ = h.socket.Close() })
		h.replaced = c.attach(h).Name()
	}

	for i, h := range c.hosts {
		next := c.next(i)
		h.stream = labtest.NewStream(t, h.fixed, next.fixed, c.addresses[next.fixed.Name()])
	}
	return c
}

func (c *chaosCluster) next(i int) *chaosHost { return c.hosts[(i+1)%len(c.hosts)] }

// attach attaches a new container, and checks that its address is not in use.
func (c *chaosCluster) attach(h *chaosHost) *lab.Namespace {
	c.created++
	ns := h.container(fmt.Sprint("c", c.created))
	addr := h.attach(api.AttachRequest{NetNS: ns.Path(), ID: ns.Name(), Names: []string{ns.Name()}}).Addresses[0].Addr()
	require.NotContains(c.t, slices.Collect(maps.Values(c.addresses)), addr, "an address was allocated twice")
	c.addresses[ns.Name()] = addr
	return ns
}

// TestChaos causes up to three random faults at a time on real daemons, repairs them, and checks that the
// cluster is then as healthy as before. It asserts outcomes; the simulation in internal/rig/failovertest
// asserts the times. `make soak-fresh` and `make soak` run it.
func TestChaos(t *testing.T) {
	c, random := newChaosCluster(t), rand.New(rand.NewPCG(*chaosSeed, 0))
	c.requireHealthy()
	names := slices.Sorted(maps.Keys(chaosFaults))
	for round := range *chaosRounds {
		victims, count := random.Perm(len(c.hosts)), 1+random.IntN(3)
		touched := map[*chaosHost]bool{}
		var repairs []func()
		for _, i := range victims[:count] {
			name, h, other := names[random.IntN(len(names))], c.hosts[i], c.next(i+random.IntN(len(c.hosts)-1))
			t.Logf("round %d: %s at %s (%s)", round, name, h.public, other.public)
			touched[h], touched[other] = true, touched[other] || name == "one way"
			repairs = append(repairs, chaosFaults[name](h, other))
		}
		h := c.hosts[victims[count]]
		require.NoError(t, h.client().Detach(t.Context(), api.DetachRequest{ID: h.replaced}))
		delete(c.addresses, h.replaced)
		h.replaced = c.attach(h).Name()

		time.Sleep([]time.Duration{300 * time.Millisecond, time.Second, 3 * time.Second, 6 * time.Second, 12 * time.Second}[random.IntN(5)])
		for i, h := range c.hosts {
			if next := c.next(i); !touched[h] && !touched[next] && !h.behindNAT && !next.behindNAT {
				h.stream.GoOn() // bystanders do not depend on the repair
			}
		}
		for _, repair := range repairs {
			repair()
		}
		c.requireHealthy()
	}
}

// requireHealthy waits for streams, names, paths and the check command, and then looks for duplicates.
func (c *chaosCluster) requireHealthy() {
	eventually := func(condition func(*assert.CollectT)) {
		require.EventuallyWithT(c.t, condition, waitAtMost, 250*time.Millisecond)
	}
	for _, h := range c.hosts {
		h.stream.GoOn()
		eventually(func(t *assert.CollectT) {
			report, err := h.client().Report(c.t.Context())
			require.NoError(t, err)
			records := map[string]netip.Addr{}
			for _, e := range report.DNS.Entries {
				if e.Live() {
					records[e.Owner] = e.Addr
				}
			}
			assert.Equal(t, c.addresses, records, "DNS records at %s", h.public)
			assert.Len(t, paths.Of(report), len(c.hosts)-1)
			for _, p := range paths.Of(report) {
				assert.Contains(t, p.String(), "direct", "path from %s to %s: %s", h.public, p.Nickname, p.Reason)
			}
		})
	}
	for _, h := range c.hosts {
		eventually(func(t *assert.CollectT) {
			for finding := range strings.Lines(h.checked()) {
				assert.Contains(t, finding, "no upstream name server", "check at %s", h.public) // the lab has none
			}
		})
	}
	waitFor(c.t, c.broadcastsArriveOnce)
}

// broadcastsArriveOnce sends a broadcast from each host, and reports whether all have arrived everywhere.
// A duplicate fails the test.
func (c *chaosCluster) broadcastsArriveOnce() bool {
	id := rand.Uint64()
	for _, h := range c.hosts {
		_, err := h.socket.WriteTo(fmt.Append(nil, id, h.public), &net.UDPAddr{IP: net.IPv4(10, 47, 255, 255), Port: 7000})
		require.NoError(c.t, err)
	}
	complete := true
	for _, h := range c.hosts {
		got, buf := map[string]int{}, make([]byte, 100)
		require.NoError(c.t, h.socket.SetReadDeadline(time.Now().Add(200*time.Millisecond)))
		for n, _, err := h.socket.ReadFrom(buf); err == nil; n, _, err = h.socket.ReadFrom(buf) {
			got[string(buf[:n])]++
		}
		for _, from := range c.hosts {
			count := got[fmt.Sprint(id, from.public)]
			require.LessOrEqual(c.t, count, 1, "broadcast from %s at %s", from.public, h.public)
			complete = complete && count == 1
		}
	}
	return complete
}
