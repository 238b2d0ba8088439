package network

import (
	"encoding/json"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

func TestWhichWritesCanWait(t *testing.T) {
	const key = peerKey + "00:00:00:00:00:01"
	first := Backend{Service: "web", Addr: netip.MustParsePrefix("10.32.0.1/12")}
	second := Backend{Service: "web", Addr: netip.MustParsePrefix("10.32.0.2/12")}

	edited := func(edit func(*peerRecord)) gossip.MapWrite {
		record := peerRecord{Run: "m1", Backends: []Backend{first}}
		old, _ := json.Marshal(record)
		edit(&record)
		value, _ := json.Marshal(record)
		return gossip.MapWrite{Key: key, Value: string(value), Replaces: true, Old: string(old)}
	}
	add := func(r *peerRecord) { r.Backends = append(r.Backends, second) }

	onHost := func(backends ...Backend) peerState { return peerState{peerRecord: peerRecord{Backends: backends}} }
	tableOf := func(peers ...peerState) *serviceTable {
		index, table := newServiceIndex(), newServiceTable(nil)
		for i, p := range peers {
			index.apply(peer.Name(i+1), serviceChange{Added: p.Backends})
			index.setPresence(peer.Name(i+1), p.state, true)
		}
		changes, _ := index.takeChanges(newNetworkTable(nil), table)
		table.commit(changes, nil)
		return table
	}
	isRoutine := tableOf(onHost(first)).isRoutine

	require.True(t, isRoutine(edited(add)))
	require.True(t, tableOf(onHost(first, second)).isRoutine(edited(add)), "the table has the write already")

	// The record gains the first backend of a service that has run on another host.
	old := Backend{Service: "db", Addr: netip.MustParsePrefix("10.32.0.3/12")}
	next := Backend{Service: "db", Addr: netip.MustParsePrefix("10.32.0.4/12")}
	addNext := edited(func(r *peerRecord) { r.Backends = append(r.Backends, next) })
	require.True(t, tableOf(onHost(old)).isRoutine(addNext))

	failed := onHost(old)
	failed.state = presence.Suspect
	old.NotReady = true
	for what, table := range map[string]*serviceTable{
		"the other host has failed":          tableOf(failed),
		"the table has the replacement":      tableOf(failed, onHost(next)),
		"the other backend is not ready":     tableOf(onHost(old)),
		"the other backend has been removed": tableOf(),
	} {
		require.False(t, table.isRoutine(addNext), what)
	}

	for what, change := range map[string]gossip.MapWrite{
		"a removed backend":         edited(func(r *peerRecord) { r.Backends = nil }),
		"a replaced backend":        edited(func(r *peerRecord) { r.Backends[0] = second }),
		"an unhealthy backend":      edited(func(r *peerRecord) { r.Backends[0].NotReady = true }),
		"a route":                   edited(func(r *peerRecord) { add(r); r.Routes = []offerRecord{{}} }),
		"no enforcement":            edited(func(r *peerRecord) { add(r); r.Unenforced = "no nftables" }),
		"another run":               edited(func(r *peerRecord) { add(r); r.Run = "m2" }),
		"the first record":          {Key: key, Value: edited(add).Value},
		"a malformed record":        {Key: key, Value: edited(add).Value, Replaces: true, Old: "{"},
		"a new virtual address":     {Key: key + "/m1/10.32.0.9", Value: "{}"},
		"a changed virtual address": {Key: key + "/m1/10.32.0.9", Value: "{}", Replaces: true, Old: "{}"},
		"a removed virtual address": {Key: key + "/m1/10.32.0.9", Replaces: true, Old: "{}"},
		"a network":                 {Key: networkKey + "x", Value: "{}"},
		"a removal":                 {Key: removedKey + "x", Value: removedByUser},
		"a gateway":                 {Key: gatewayKey + "x", Value: "{}"},
	} {
		require.False(t, isRoutine(change), what)
	}
}

// fixedBus has a constant list of members.
type fixedBus struct {
	gossip.Bus
	members []gossip.Member
}

func (b fixedBus) Members() []gossip.Member { return b.members }

func (b fixedBus) Member(name peer.Name) (gossip.Member, bool) { return b.members[name-1], true }

func TestLeavesTakeRolesLast(t *testing.T) {
	bus := fixedBus{Bus: gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: 1, Leaf: true})}
	records, err := gossip.NewMap(gossip.MapConfig{Bus: bus.Bus, Channel: mapChannel})
	require.NoError(t, err)

	c := &cluster{records: records, presence: (*presence.Tracker)(nil)}
	for name := peer.Name(1); name <= 9; name++ {
		bus.members = append(bus.members, gossip.Member{Name: name, Leaf: name <= 7})
		c.set(peerKey+name.String(), peerRecord{Run: runPrefix + "1"})
	}
	c.bus = bus

	servers := []peer.Name{8, 9}
	require.Equal(t, []peer.Name{8, 9, 1}, c.leaders())
	require.ElementsMatch(t, servers, (&failover{cluster: c}).witnesses(2)[:2])

	service := keyOf("web", netip.MustParsePrefix("10.32.0.0/12"))
	require.ElementsMatch(t, servers, (&leases{cluster: c}).arbiters(service)[:2])
}
