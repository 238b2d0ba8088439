package movable

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/netip"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// firstAddr is the address that a new allocator hands out first.
var firstAddr = netip.MustParsePrefix("10.32.0.1/24")

func newRecord() Record {
	return Record{ID: "vm", Born: 10, Term: 1, Host: 1, Identity: Identity{Identity: workload.Identity{Addresses: []netip.Prefix{firstAddr}}}}
}

func encode(r Record) json.RawMessage {
	encoded, _ := json.Marshal(r)
	return encoded
}

func openStore(t *testing.T, records ...Record) *store.Store {
	s, err := store.Open(nodeext.Prefix(t.TempDir() + "/"))
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.Close() })

	for _, r := range records {
		s.PutMovableLater(r.ID, encode(r))
	}
	require.NoError(t, s.Flush())
	return s
}

// start runs some parts until the test ends.
func start(t *testing.T, parts ...func(context.Context) error) {
	var running sync.WaitGroup
	for _, run := range parts {
		running.Go(func() { _ = run(t.Context()) })
	}
	t.Cleanup(running.Wait)
}

func configOf(node *gossiptest.Node, s *store.Store) Config {
	return Config{
		WeaveNetPeers: func() []peer.Name { return nil },
		Bus:           node,
		Store:         s,
		GatewayUses:   func() map[netip.Prefix]workload.Record { return nil },
		Changed:       func(string) {},
		Log:           slog.New(slog.DiscardHandler),
	}
}

// runDirectories returns a running Directory for each store. They can all reach each other.
func runDirectories(t *testing.T, stores ...*store.Store) (list []*Directory) {
	bus := gossiptest.New(gossiptest.Config{Delay: time.Millisecond})
	for i, s := range stores {
		node := bus.Node(gossip.Member{Name: peer.Name(i + 1), UID: peer.UID(i + 1)})
		d, err := Open(configOf(node, s))
		require.NoError(t, err)

		start(t, d.Run)
		node.Start()
		list = append(list, d)
	}

	start(t, bus.Run)
	time.Sleep(2 * syncTimeout)
	return list
}

// openWithPools returns a Directory that is not running, on a host whose allocators are running.
func openWithPools(t *testing.T, s *store.Store) (*Directory, overlayip.Pools) {
	bus := gossiptest.New(gossiptest.Config{})
	node := bus.Node(gossip.Member{Name: 1, UID: 1})
	c := configOf(node, s)

	var err error
	c.Pools.V4, err = ipam.New(ipam.Config{Bus: node, Universe: firstAddr.Masked(), Bootstrap: ipam.Seed(1), Store: new(ipam.MemStore)})
	require.NoError(t, err)
	c.Pools.V6, err = ipam.NewBlockAllocator(ipam.BlockConfig{Bus: node, Range: netip.MustParsePrefix("fd00:1::/48"), Store: new(ipam.MemStore)})
	require.NoError(t, err)
	c.Networks, err = network.New(network.Config{Bus: node, IPAM: c.Pools.V4})
	require.NoError(t, err)
	d, err := Open(c)
	require.NoError(t, err)

	start(t, bus.Run, c.Pools.V4.Run, c.Pools.V6.Run, c.Networks.Run)
	node.Start()
	return d, c.Pools
}

func TestOrderOfRecords(t *testing.T) {
	ascending := []Record{
		{Term: 1, Born: 20, Host: 1, Revision: 1},
		{Term: 1, Born: 20, Host: 1, Revision: 2},
		{Term: 1, Born: 20, Host: 2},
		{Term: 1, Born: 10, Host: 1},
		{Term: 2, Born: 30, Host: 1},
	}
	for i, a := range ascending {
		for j, b := range ascending {
			require.Equal(t, i > j, a.supersedes(b), "%+v, %+v", a, b)
		}
	}
}

func TestIncompleteRecordIsRefused(t *testing.T) {
	for name, damage := range map[string]func(*Record){
		"ID":      func(r *Record) { r.ID = "" },
		"birth":   func(r *Record) { r.Born = 0 },
		"term":    func(r *Record) { r.Term = 0 },
		"host":    func(r *Record) { r.Host = 0 },
		"address": func(r *Record) { r.Addresses = nil },
	} {
		r := newRecord()
		damage(&r)
		_, err := decode(encode(r))
		require.Error(t, err, name)
	}
}

// A host that forgot a move in a crash would resume a workload that it has handed over.
func TestChangeIsOnDiskWhenItReturns(t *testing.T) {
	s := openStore(t, newRecord())
	d := open(t, s)

	require.NoError(t, d.Assign(d.Get("vm"), gossip.Member{Name: 2}))
	require.EqualValues(t, 2, open(t, s).Get("vm").Host)

	identity := d.Get("vm").Identity
	identity.AllowTo = "none"
	require.NoError(t, d.Revise(d.Get("vm"), identity))
	require.Equal(t, "none", open(t, s).Get("vm").AllowTo)

	s.Intercept(func() error { return syscall.ENOSPC })
	require.ErrorIs(t, d.End(d.Get("vm")), syscall.ENOSPC)
}

// The shared map keeps the last write, which need not be the latest record.
func TestOutdatedRecordIsCorrected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hosts := runDirectories(t, nil, nil)
		later := newRecord()
		later.Term = 5
		hosts[1].Learn(encode(later))

		require.NoError(t, hosts[0].Assign(newRecord(), gossip.Member{Name: 1}))
		time.Sleep(time.Second)
		require.Equal(t, later, hosts[0].Get("vm"))
	})
}

func TestStoredRecordsArePublishedUnlessExpired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		expired := Record{ID: "old", Born: 1, Term: 1, Host: 1, Ended: time.Now().Add(-endedLife).UnixMilli()}
		hosts := runDirectories(t, openStore(t, newRecord(), expired), nil)

		require.Equal(t, newRecord(), hosts[1].Get("vm"))
		require.Zero(t, hosts[1].Get("old"))
	})
}

func TestStoredRecordReservesAddressAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, pools := openWithPools(t, openStore(t, newRecord()))

		other, err := pools.Allocate(t.Context(), "other", netip.Prefix{})
		require.NoError(t, err)
		require.NotContains(t, other, firstAddr)
	})
}

func TestAddressesStayReservedAfterDeparture(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, pools := openWithPools(t, nil)
		r := newRecord()
		r.Host = 2
		var err error
		r.Addresses, err = pools.Allocate(t.Context(), "vm", netip.Prefix{})
		require.NoError(t, err)
		require.Len(t, r.Addresses, 2)
		d.Learn(encode(r))

		require.NoError(t, d.Release(t.Context(), "vm"))
		other, err := pools.Allocate(t.Context(), "other", netip.Prefix{})
		require.NoError(t, err)
		require.NotContains(t, other, r.Addresses[0])

		for range 2 {
			_ = d.hold(t.Context()) // it cannot announce the holder, because the map is not running
			require.ElementsMatch(t, r.Addresses, pools.Addresses(workload.MovableID))
		}

		require.NoError(t, d.End(r))
		require.NoError(t, d.hold(t.Context()))
		require.Empty(t, pools.Addresses(workload.MovableID))
	})
}
