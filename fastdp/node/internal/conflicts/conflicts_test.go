package conflicts

import (
	"bytes"
	"errors"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/fastdp/node/internal/diagnose"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// host is a peer with an allocator and a monitor.
type host struct {
	*Monitor
	name peer.Name
}

// start runs two peers, host1 and host2, in a synctest bubble. The container "exited" is not running.
func start(t *testing.T, bootstrap func(self peer.Name) ipam.Bootstrap) (bus *gossiptest.Bus, nodes [2]host) {
	bus = gossiptest.New(gossiptest.Config{})
	var running errgroup.Group
	t.Cleanup(func() { require.NoError(t, running.Wait()) })
	running.Go(func() error { return bus.Run(t.Context()) })
	synctest.Wait()
	for i, name := range names {
		member := bus.Node(gossip.Member{Name: name, UID: 1})
		allocator, err := ipam.New(ipam.Config{Bus: member, Universe: netip.MustParsePrefix("10.32.0.0/24"), Bootstrap: bootstrap(name), Store: new(ipam.MemStore)})
		require.NoError(t, err)
		m, err := New(Config{
			Bus: member, IPAM: allocator, Exited: func(id string) bool { return id == "exited" },
			Describe: func(id string) string { return strings.Replace(id, "cni:weave/0123/eth0", "pod shop/db", 1) },
		})
		require.NoError(t, err)
		running.Go(func() error { return allocator.Run(t.Context()) })
		running.Go(func() error { return m.Run(t.Context()) })
		member.Start()
		nodes[i] = host{m, name}
	}
	return bus, nodes
}

var names = []peer.Name{1 << 41, 1<<41 + 1}

// snapshotOf returns the state of a peer that knows host1 and host2.
func snapshotOf(self peer.Name, st *ipam.Status) *diagnose.Snapshot {
	member := func(name peer.Name) (gossip.Member, bool) {
		nickname, known := map[peer.Name]string{names[0]: "host1", names[1]: "host2"}[name]
		return gossip.Member{Name: name, Nickname: nickname}, known
	}
	peers := []mesh.PeerStatus{{Name: names[0], Nickname: "host1"}, {Name: names[1], Nickname: "host2"}}
	return &diagnose.Snapshot{IPAM: st, Mesh: mesh.Status{Name: self, Peers: peers}, Member: member}
}

func (n host) conflicts() []problem.Problem {
	return n.Problems(snapshotOf(n.name, new(n.cfg.IPAM.Status())), nil)
}

// TestAddressConflict checks that both hosts name both owners after a partition, until one owner lets go.
func TestAddressConflict(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		bus, nodes := start(t, func(peer.Name) ipam.Bootstrap { return ipam.Seed(names...) })
		one, two, ctx := nodes[0].cfg.IPAM, nodes[1].cfg.IPAM, t.Context()
		addr, other := netip.MustParsePrefix("10.32.0.200/24"), netip.MustParsePrefix("10.32.0.201/24")
		require.NoError(t, errors.Join(two.Claim(ctx, "web", addr), two.Claim(ctx, "exited", other)))
		time.Sleep(time.Minute)
		bus.Partition(names[:1], names[1:])
		time.Sleep(time.Minute)
		_, err := one.TakeOver(ctx, names[1])
		require.NoError(t, errors.Join(err, one.Claim(ctx, "cni:weave/0123/eth0", addr), one.Claim(ctx, "x", other)))
		bus.Heal()
		time.Sleep(time.Minute)
		for _, n := range nodes {
			require.Equal(t, []problem.Problem{{
				Text: "address conflict: 10.32.0.200 is claimed by both web on host2 and pod shop/db on host1",
				Code: problem.AddressConflict, Subject: "10.32.0.200", Owners: [2]string{"web on host2", "pod shop/db on host1"},
				Remedy: "restart web on host2 to give it a new address",
			}}, n.conflicts())
		}
		require.NoError(t, two.FreeAll(ctx, "web"))
		time.Sleep(interval + time.Second)
		for _, n := range nodes {
			require.Empty(t, n.conflicts())
		}
	})
}

func TestRingConflict(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, nodes := start(t, func(self peer.Name) ipam.Bootstrap { return ipam.Seed(self) })
		time.Sleep(time.Minute)
		list := nodes[0].conflicts()
		require.Len(t, list, 1)
		require.Contains(t, list[0].String(), "ring conflict: 10.32.0.0/24 is claimed by both host1 and host2")
	})
}

func TestRangeOwner(t *testing.T) {
	ring := []ipam.Entry{{Token: "10.32.0.0", Peer: 1}, {Token: "10.32.0.9", Peer: 2}, {Token: "10.32.0.10", Peer: 3}}
	for addr, want := range map[string]peer.Name{"10.32.0.8": 1, "10.32.0.9": 2, "10.32.0.200": 3} {
		require.Equal(t, want, diagnose.RangeOf(ring, netip.MustParseAddr(addr)).Peer)
	}
}

// FuzzNotice checks that no message from a peer makes the monitor store more than its limits.
func FuzzNotice(f *testing.F) {
	f.Add([]byte(`{"Duplicates":{"10.32.0.1":"` + strings.Repeat("x", 1000) + `"},"Holders":{"":""}}`))
	f.Add(bytes.Repeat([]byte("["), maxNotice+1))
	f.Fuzz(func(t *testing.T, msg []byte) {
		member := gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: names[0], UID: 1})
		m, err := New(Config{Bus: member})
		require.NoError(t, err)
		_ = receiver{m}.OnUnicast(names[0], msg)
		n := m.current()[names[0]]
		require.LessOrEqual(t, len(n.Duplicates), maxEntries)
		for _, text := range n.Duplicates {
			require.LessOrEqual(t, len([]rune(text)), maxText)
		}
	})
}
