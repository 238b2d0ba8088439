package quota

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/net/ipv4"
	"golang.org/x/net/ipv6"

	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

const (
	bridgeName = "weave"
	capacity   = 64  // of the multicast table
	tracked    = 256 // the capacity of the conntrack table
)

// A rig is a host with a bridge and the workloads noisy and shop.
type rig struct {
	*lab.Host
	*Keeper
	t          *testing.T
	containers map[Workload]*lab.Namespace
	queries    int
}

func newRig(t *testing.T) *rig {
	host, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	r := &rig{Host: host, t: t, containers: map[Workload]*lab.Namespace{}}
	r.do(func() error {
		_, err := device.EnsureBridge(device.Bridge{Name: bridgeName, MTU: 1400, Owner: bridgeName})
		return errors.Join(err, configure(bridgeName, 1))
	})
	interfaces := []Interface{r.attach(noisy, 2), r.attach(shop, 3)}
	r.Keeper = NewKeeper(Config{
		Bridge: bridgeName, Log: slog.New(slog.DiscardHandler),
		Interfaces: func() []Interface { return interfaces },
		Query:      func() error { r.queries++; return nil },
	})
	return r
}

func (r *rig) do(f func() error) {
	r.t.Helper()
	require.NoError(r.t, r.Do(f))
}

func addresses(host int) []netip.Addr {
	return []netip.Addr{netip.MustParseAddr(fmt.Sprint("10.9.0.", host)), netip.MustParseAddr(fmt.Sprint("fd09::", host))}
}

// configure gives a device its addresses, and sets it up.
func configure(name string, host int) error {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return err
	}
	for _, addr := range addresses(host) {
		const noDAD = 2
		subnet := &net.IPNet{IP: addr.AsSlice(), Mask: net.CIDRMask(addr.BitLen()-8, addr.BitLen())}
		err = errors.Join(err, netlink.AddrAdd(link, &netlink.Addr{IPNet: subnet, Flags: noDAD}))
	}
	return errors.Join(err, netlink.LinkSetUp(link))
}

func (r *rig) attach(w Workload, host int) Interface {
	ns, err := r.Container(w.Name)
	require.NoError(r.t, err)
	file, err := os.Open(ns.Path())
	require.NoError(r.t, err)
	defer file.Close()
	r.do(func() error {
		bridge, err := device.Lookup(bridgeName)
		port := netlink.NewVeth(netlink.LinkAttrs{Name: w.Name, MasterIndex: bridge.Index, Flags: net.FlagUp})
		port.PeerName, port.PeerNamespace = "eth0", netlink.NsFd(file.Fd())
		return errors.Join(err, netlink.LinkAdd(port))
	})
	require.NoError(r.t, ns.Do(func() error { return configure("eth0", host) }))
	r.containers[w] = ns
	return Interface{Workload: w, Port: w.Name, Addrs: addresses(host)}
}

func (r *rig) hasTable(family nftables.TableFamily) (present bool) {
	r.do(func() error {
		chains, err := tableOf(family, bridgeName).Chains()
		present = len(chains) > 0
		return err
	})
	return present
}

// dropped returns the number of packets that a chain of a filter has dropped.
func (r *rig) dropped(family nftables.TableFamily, chain string) (packets uint64) {
	r.do(func() error {
		rules, err := tableOf(family, bridgeName).Rules(chain)
		for _, rule := range rules {
			for _, e := range rule.Exprs {
				if counter, ok := e.(*expr.Counter); ok {
					packets += counter.Packets
				}
			}
		}
		return err
	})
	return packets
}

func (r *rig) await(condition func() bool) {
	r.t.Helper()
	require.Eventually(r.t, condition, time.Minute, 5*time.Millisecond)
}

// A connectionRig has a host that tracks connections, and listens on one address.
type connectionRig struct {
	*rig
	table    *connectionTable
	listener net.Listener
}

func newConnectionRig(t *testing.T, addr netip.Addr) *connectionRig {
	r := &connectionRig{rig: newRig(t)}
	r.do(func() error {
		return nft.NewTable(nftables.TableFamilyINet, "stateful", 0).Create(func(b *nft.Batch) {
			b.BaseChain("input", nftables.ChainTypeFilter, nftables.ChainHookInput, 0)
			b.Rule("input", nft.Established(), nft.Accept())
		})
	})
	var err error
	r.listener, err = r.Listen("tcp", netip.AddrPortFrom(addr, 80).String())
	require.NoError(t, err)
	t.Cleanup(func() { r.listener.Close() })
	r.table = newConnectionTable(r.Keeper)
	r.table.usage = func() (int, int) {
		entries, _ := conntrack.Usage()
		return entries, tracked
	}
	return r
}

// connect opens connections from a workload to the host, and returns both ends of each.
func (r *connectionRig) connect(w Workload, count int) (ends []net.Conn) {
	for range count {
		client, err := r.containers[w].DialContext(r.t.Context(), "tcp", r.listener.Addr().String())
		require.NoError(r.t, err)
		server, err := r.listener.Accept()
		require.NoError(r.t, err)
		r.t.Cleanup(func() { _, _ = client.Close(), server.Close() })
		ends = append(ends, client, server)
	}
	return ends
}

// check runs a check as if recountInterval had passed.
func (r *connectionRig) check() {
	r.table.counted = time.Time{}
	r.do(func() error { _, err := r.table.check(); return err })
}

// entries counts the TCP connections of the workload with a host number, by state.
func (r *connectionRig) entries(host int) map[state]int {
	counts := map[state]int{}
	r.do(func() error {
		return conntrack.Dump(0, func(page []conntrack.Entry) {
			for _, e := range page {
				if e.TCPState != 0 && slices.Contains(addresses(host), e.Original.Source.Addr()) {
					counts[stateOf(&e, conntrack.Timeouts{})]++
				}
			}
		})
	})
	return counts
}

func TestConnections(t *testing.T) {
	for _, addr := range addresses(1) {
		t.Run(addr.String(), func(t *testing.T) {
			r := newConnectionRig(t, addr)
			r.connect(shop, 4)
			r.connect(noisy, tracked*92/100)
			r.check()
			require.False(t, r.hasTable(nftables.TableFamilyINet), "the table has room")
			require.Empty(t, r.ConnectionOverloads())
			require.Equal(t, tracked*92/100, r.entries(2)[open])

			r.connect(noisy, 40)
			r.check()
			require.Equal(t, []Workload{noisy}, r.ConnectionOverloads())
			require.Equal(t, 4, r.entries(3)[open])
			require.InDelta(t, limitMark.of(tracked)-4, r.entries(2)[open], 4, "IGMP may have a few entries too")

			datagrams, err := r.containers[noisy].DialContext(t.Context(), "udp", r.listener.Addr().String())
			require.NoError(t, err)
			defer datagrams.Close()
			_, err = datagrams.Write([]byte("new"))
			require.NoError(t, err)
			r.await(func() bool { return r.dropped(nftables.TableFamilyINet, "connections") > 0 })
			r.connect(shop, 4)

			r.do(func() error { return conntrack.Forget(addresses(2), false) })
			r.check()
			r.connect(noisy, 1)

			r.table.throttled[noisy] = time.Now().Add(-throttleHold)
			r.table.load = load{}
			r.check()
			require.False(t, r.hasTable(nftables.TableFamilyINet))
		})
	}
}

func TestSlowGrowthLosesNoConnection(t *testing.T) {
	r := newConnectionRig(t, addresses(1)[0])
	ends := r.connect(noisy, releaseMark.of(tracked)-8)
	for len(r.ConnectionOverloads()) == 0 {
		ends = append(ends, r.connect(noisy, 1)...)
		r.check()
	}
	require.Equal(t, len(ends)/2, r.entries(2)[open])
	_, err := ends[0].Write([]byte{1})
	require.NoError(t, err)
	require.NoError(t, ends[1].SetDeadline(time.Now().Add(time.Minute)))
	_, err = ends[1].Read(make([]byte, 1))
	require.NoError(t, err)
}

func TestClosedConnectionsGoFirst(t *testing.T) {
	r := newConnectionRig(t, addresses(1)[0])
	r.connect(noisy, 100)
	for _, end := range r.connect(noisy, 160) {
		require.NoError(t, end.Close())
	}
	r.await(func() bool { return r.entries(2)[closed] == 160 })
	r.check()
	require.Equal(t, 100, r.entries(2)[open])
	require.Less(t, r.entries(2)[closed], 100)
	require.False(t, r.hasTable(nftables.TableFamilyINet))
	require.Empty(t, r.ConnectionOverloads(), "no connection has failed")
}

// TestThrottle checks the rules for a flood that the kernel recycles, which act only while somebody else connects.
func TestThrottle(t *testing.T) {
	for _, addr := range addresses(1) {
		for _, competitor := range []string{"host", "neighbour"} {
			t.Run(addr.String()+"/"+competitor, func(t *testing.T) {
				r := newConnectionRig(t, addr)
				server, err := r.ListenPacket("udp", r.listener.Addr().String())
				require.NoError(t, err)
				defer server.Close()
				neighbour, err := r.containers[shop].DialContext(t.Context(), "udp", server.LocalAddr().String()) // sends nothing
				require.NoError(t, err)
				defer neighbour.Close()

				send := func(from *lab.Namespace, to net.Addr) {
					conn, err := from.DialContext(t.Context(), "udp", to.String())
					require.NoError(t, err)
					defer conn.Close()
					_, err = conn.Write([]byte("new"))
					require.NoError(t, err)
				}
				// floodDrops sends many more datagrams than the meter allows, and reports whether the rules drop any.
				floodDrops := func() bool {
					before := r.dropped(nftables.TableFamilyINet, "connections")
					for range 50 {
						send(r.containers[noisy], server.LocalAddr())
					}
					return r.dropped(nftables.TableFamilyINet, "connections") > before
				}

				r.table.recycling = true
				r.table.throttled[noisy] = time.Now()
				r.do(func() error { return r.table.block(r.cfg.Interfaces()) })
				require.False(t, floodDrops())

				// A flood cannot harm a connection within the host, or a packet that the firewall drops.
				send(r.Namespace, server.LocalAddr())
				nfttest.Run(t, r.Namespace, "table inet wall { chain in { type filter hook input priority 0; udp dport 9 drop; }; }")
				send(r.containers[shop], &net.UDPAddr{IP: server.LocalAddr().(*net.UDPAddr).IP, Port: 9})
				require.False(t, floodDrops())

				r.await(func() bool {
					if competitor == "host" {
						send(r.Namespace, neighbour.LocalAddr())
					} else {
						send(r.containers[shop], server.LocalAddr())
					}
					return floodDrops()
				})
				r.connect(shop, 20)
			})
		}
	}
}

func TestOwners(t *testing.T) {
	host, client, server, remote := addresses(1)[0], addresses(2)[0], addresses(3)[0], addresses(4)[0]
	o := owners{workloads: map[netip.Addr]Workload{client: noisy, server: shop}, host: map[netip.Addr]bool{host: true}}
	for from, want := range map[netip.Addr]Workload{client: noisy, remote: shop, host: {}} {
		var e conntrack.Entry
		e.Original.Source, e.Reply.Source = netip.AddrPortFrom(from, 1), netip.AddrPortFrom(server, 80)
		require.Equal(t, want, o.of(&e), from)
	}
}

// join makes a workload join groups that follow a first group.
func (r *rig) join(w Workload, first netip.Addr, count int) {
	require.NoError(r.t, r.containers[w].Do(func() error {
		eth0, err := net.InterfaceByName("eth0")
		for group := first; count > 0 && err == nil; count, group = count-1, group.Next() {
			err = r.joinOne(eth0, group)
		}
		return err
	}))
}

// joinOne uses a new socket, because the kernel limits the groups of a socket.
func (r *rig) joinOne(iface *net.Interface, group netip.Addr) error {
	conn, err := net.ListenPacket("udp", ":0")
	if err != nil {
		return err
	}
	r.t.Cleanup(func() { conn.Close() })
	if group.Is4() {
		return ipv4.NewPacketConn(conn).JoinGroup(iface, &net.UDPAddr{IP: group.AsSlice()})
	}
	return ipv6.NewPacketConn(conn).JoinGroup(iface, &net.UDPAddr{IP: group.AsSlice()})
}

// smallBridge opens the bridge, and reduces its table to capacity.
func (r *rig) smallBridge() (b bridge) {
	r.do(func() error {
		link, err := device.Lookup(bridgeName)
		if err == nil {
			b, err = openBridge(link.Index)
		}
		return err
	})
	r.t.Cleanup(func() { b.Close() })
	require.NoError(r.t, b.setCapacity(capacity))
	return b
}

func TestGroups(t *testing.T) {
	for _, first := range []netip.Addr{netip.MustParseAddr("239.1.0.1"), netip.MustParseAddr("ff05::1:1")} {
		t.Run(first.String(), func(t *testing.T) {
			r := newRig(t)
			b := r.smallBridge()
			snoops := func() bool {
				on, _, err := b.snooping()
				return err == nil && on
			}
			hasGroup := func(group netip.Addr) bool {
				groups, _ := b.groups() // the caller retries
				return slices.ContainsFunc(groups, func(g members) bool { return bytes.HasPrefix(g[0][8:], group.AsSlice()) })
			}
			table := newGroupTable(r.Keeper)
			table.capacity = capacity
			check := func() { r.do(func() error { _, err := table.check(); return err }) }

			before, after := netip.MustParseAddr("239.2.0.1"), netip.MustParseAddr("239.2.0.2")
			r.join(shop, before, 1)
			r.await(func() bool { return hasGroup(before) })
			check()
			require.False(t, r.hasTable(nftables.TableFamilyBridge), "the table has room")
			require.Zero(t, r.queries)

			r.join(noisy, first, 2*capacity)
			r.await(func() bool { return !snoops() })
			r.await(func() bool { check(); return snoops() }) // a late report may hit the table before it is trimmed
			require.NotZero(t, r.queries)
			require.Equal(t, []Workload{noisy}, r.GroupOverloads())
			require.True(t, hasGroup(before))

			dropped := r.dropped(nftables.TableFamilyBridge, "reports")
			r.join(noisy, netip.MustParseAddr(map[bool]string{true: "239.3.0.1", false: "ff05::3:1"}[first.Is4()]), capacity)
			r.await(func() bool { return r.dropped(nftables.TableFamilyBridge, "reports") > dropped })
			r.join(shop, after, 1)
			r.await(func() bool { return hasGroup(after) })
			require.True(t, snoops())

			r.do(func() error { return device.RemovePair(noisy.Name) })
			check()
			require.False(t, r.hasTable(nftables.TableFamilyBridge))
		})
	}
}

// TestSharedGroups checks that one check frees slots although two replicas have joined the same groups.
func TestSharedGroups(t *testing.T) {
	const size, joined = 256, 240 // above busyMark, with room for the groups of the IPv6 addresses
	r := newRig(t)
	interfaces := append(r.cfg.Interfaces(), r.attach(second, 4))
	r.cfg.Interfaces = func() []Interface { return interfaces }
	b := r.smallBridge()
	require.NoError(t, b.setCapacity(size))
	first := netip.MustParseAddr("239.1.0.1")
	count := func(minMembers int) (n int) {
		groups, _ := b.groups()
		for _, g := range groups {
			if len(g) >= minMembers && bytes.HasPrefix(g[0][8:], first.AsSlice()[:2]) {
				n++
			}
		}
		return n
	}
	r.join(noisy, first, joined)
	r.join(second, first, joined)
	r.await(func() bool { return count(2) == joined })

	table := newGroupTable(r.Keeper)
	table.capacity = size
	r.do(func() error { _, err := table.check(); return err })
	require.Empty(t, r.GroupOverloads(), "the table has not overflowed")
	require.Equal(t, joined, count(2))

	require.NoError(t, b.setCapacity(joined))
	r.join(shop, netip.MustParseAddr("239.2.0.1"), 1)
	r.await(func() bool { on, _, err := b.snooping(); return err == nil && !on })
	r.do(func() error { _, err := table.check(); return err })
	require.Equal(t, map[Workload]bool{noisy: true, second: true}, table.limited)
	require.LessOrEqual(t, count(1), busyMark.of(size))
	require.Greater(t, count(2), size/2, "the replicas keep their shares")
}

// TestLoneWorkloadKeepsItsGroups checks that an overflow is left alone while nobody else could suffer from flooding.
func TestLoneWorkloadKeepsItsGroups(t *testing.T) {
	r := newRig(t)
	both := r.cfg.Interfaces()
	interfaces := both[:1]
	r.cfg.Interfaces = func() []Interface { return interfaces }
	b := r.smallBridge()
	table := newGroupTable(r.Keeper)
	table.capacity = capacity
	check := func() { r.do(func() error { _, err := table.check(); return err }) }
	floods := func() bool {
		on, _, err := b.snooping()
		return err == nil && !on
	}

	r.join(noisy, netip.MustParseAddr("239.1.0.1"), 2*capacity)
	r.await(floods)
	check()
	require.True(t, floods())
	require.Empty(t, r.GroupOverloads())

	interfaces = both
	check()
	require.Equal(t, []Workload{noisy}, r.GroupOverloads())
}

// limitNoisy installs the filter for a conntrack table that noisy has filled.
func (r *rig) limitNoisy() error {
	table := newConnectionTable(r.Keeper)
	table.decide(holdings{capacity: tracked, buckets: tracked, held: map[holding]int{{noisy, open}: tracked}})
	return table.block(r.cfg.Interfaces())
}

// TestLeftovers checks what a crash leaves behind: elements that expire, in tables that can be saved and removed.
func TestLeftovers(t *testing.T) {
	r := newRig(t)
	full := census{capacity: capacity, used: map[Workload]int{noisy: capacity}}
	r.do(func() error {
		return errors.Join(r.limitNoisy(), newGroupTable(r.Keeper).block(full, r.cfg.Interfaces()))
	})
	require.Equal(t, 3, strings.Count(nfttest.Reload(t, r.Namespace), " expires "))

	table := newConnectionTable(r.Keeper)
	table.recycling = true
	table.throttled[noisy] = time.Now()
	r.do(func() error { return table.block(r.cfg.Interfaces()) })
	require.Contains(t, nfttest.Reload(t, r.Namespace), "ct direction @"+competitionSet)

	r.do(func() error { return Remove(bridgeName) })
	require.Empty(t, nfttest.Run(t, r.Namespace, "list ruleset"))
}

// A client on another machine could otherwise keep filling the share of a published server.
func TestLimitedWorkloadAcceptsNoConnection(t *testing.T) {
	r := newRig(t)
	r.do(r.limitNoisy)

	client, err := r.containers[shop].DialContext(t.Context(), "udp", "10.9.0.1:80")
	require.NoError(t, err)
	defer client.Close()

	// The host publishes the workload's port.
	r.do(func() error {
		return nft.NewTable(nftables.TableFamilyIPv4, "publish", 0).Create(func(b *nft.Batch) {
			b.BaseChain("prerouting", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, *nftables.ChainPriorityNATDest)
			b.Rule("prerouting", nft.Protocol.Is(syscall.IPPROTO_UDP), nft.Expr{
				&expr.Immediate{Register: 1, Data: addresses(2)[0].AsSlice()},
				&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(nftables.TableFamilyIPv4), RegAddrMin: 1},
			})
		})
	})

	// The counters include the few packets that the workload's kernel sends by itself.
	r.await(func() bool {
		before := r.dropped(nftables.TableFamilyINet, "connections")
		const burst = 20
		for range burst {
			_, _ = client.Write([]byte("new")) // the count shows what has become of it
		}
		return r.dropped(nftables.TableFamilyINet, "connections") >= before+burst
	})
}
