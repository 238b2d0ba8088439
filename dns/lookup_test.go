package dns

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/presence"
)

// TestWildcards uses the example zone of RFC 4592, section 2.2.1.
func TestWildcards(t *testing.T) {
	table, _ := newTestTable(t)
	for name, addr := range map[string]netip.Addr{
		"*": addrOf(1), "sub.*": addrOf(2), "host1": addrOf(3), "_ssh._tcp.host1": addrOf(4), "_ssh._tcp.host2": addrOf(5), "*.Apps": addrOf(6),
	} {
		require.NoError(t, table.Register(name+".weave.local", "c", addr))
	}
	for name, want := range map[string][]netip.Addr{
		"host3": {addrOf(1)}, "foo.bar": {addrOf(1)}, "*": {addrOf(1)}, "host1": {addrOf(3)}, "sub.*": {addrOf(2)},
		"A.b.apps": {addrOf(6)}, "apps": nil, "host2": nil,
	} {
		addrs, ok := table.Lookup(name + ".weave.local")
		require.True(t, ok, name)
		require.Equal(t, want, addrs, name)
	}
	for _, name := range []string{"_telnet._tcp.host1.weave.local", "ghost.*.weave.local", "x.host2.weave.local", "example.com", "local", "."} {
		_, ok := table.Lookup(name)
		require.False(t, ok, name)
	}
	_, ok := table.Reverse(addrOf(6))
	require.False(t, ok, "a wildcard is not a host name")

	require.Equal(t, 1, table.Unregister(Match{Name: "*.apps.weave.local"}))
	addrs, _ := table.Lookup("a.apps.weave.local")
	require.Equal(t, []netip.Addr{addrOf(1)}, addrs)
}

func TestWildcardOnTheWire(t *testing.T) {
	table, _ := newTestTable(t)
	require.NoError(t, table.Register("*.apps.weave.local", "c", addrOf(1)))
	require.NoError(t, table.Register("zebra.weave.local", "c", addrOf(1)))
	msg := table.state.Encode()[0]
	_, sent, _, err := decode(msg, vectorClock)
	require.NoError(t, err)
	require.Equal(t, "zebra.weave.local.", sent[0].Hostname, "Weave Net answers reverse lookups with the first name")

	var kept []string
	restarted, err := New(Config{Bus: &recorder{self: peer1}, Keep: func(e Entry) bool { kept = append(kept, e.Hostname); return true }})
	require.NoError(t, err)
	_, err = restarted.receive(msg, decode)
	require.NoError(t, err)
	require.Contains(t, kept, "*.apps.weave.local.")
	require.Equal(t, "*.apps.weave.local.", restarted.Entries()[1].Hostname)

	restarted.put(Entry{"*.apps.weave.local.", peer2, "registered by Weave Net", addrOf(2), 0, 0})
	addrs, _ := restarted.Lookup("x.apps.weave.local")
	require.Equal(t, []netip.Addr{addrOf(1), addrOf(2)}, addrs)
}

func TestSuspectOwners(t *testing.T) {
	states := newFakePresence()
	table, err := New(Config{Bus: states.on(&recorder{self: peer1})})
	require.NoError(t, err)
	lookup := func() []netip.Addr {
		addrs, _ := table.Lookup("web.weave.local")
		return addrs
	}
	table.put(Entry{"web.weave.local.", peer2, "c", addrOf(2), 0, 0})
	require.Equal(t, []netip.Addr{addrOf(2)}, lookup())
	require.Zero(t, states.asked, "the only owner of a name need not be monitored")

	table.put(Entry{"web.weave.local.", peer3, "c", addrOf(3), 0, 0})
	require.Equal(t, []netip.Addr{addrOf(2), addrOf(3)}, lookup())
	states.set(peer2, presence.Suspect)
	require.Equal(t, []netip.Addr{addrOf(3)}, lookup())
	states.set(peer3, presence.Suspect)
	require.Equal(t, []netip.Addr{addrOf(2), addrOf(3)}, lookup(), "all owners are suspect")
	table.noteLeft(peer3, true)
	require.Equal(t, []netip.Addr{addrOf(2)}, lookup(), "a suspect owner is better than an owner that left")

	states.set(peer1, presence.Suspect)
	require.NoError(t, table.Register("web.weave.local", "c", addrOf(1)))
	require.Equal(t, []netip.Addr{addrOf(1)}, lookup(), "the local peer is never suspect")
}

// TestUnregisterUsesIndexes counts the records that a removal examines.
func TestUnregisterUsesIndexes(t *testing.T) {
	table, _ := newTestTable(t, peer1, peer2)
	for i := range 100 {
		require.NoError(t, table.Register(fmt.Sprintf("n%d.weave.local", i), fmt.Sprint("c", i), addrOf(i)))
	}
	table.put(Entry{"n1.weave.local.", peer2, "c2", addrOf(3), 0, 0}) // matches, but belongs to another peer
	for _, m := range []Match{{Name: "N1.weave.local"}, {Owner: "c2"}, {Addr: addrOf(3)}, {Owner: "c4", Addr: addrOf(4)}} {
		require.LessOrEqual(t, len(table.recs.candidates(m.normal())), 2, m)
		require.Equal(t, 1, table.Unregister(m), m)
	}
	require.Equal(t, 96, table.UnregisterAll())
	require.Empty(t, table.recs.owners)
	require.Equal(t, 1, table.Status().Live)
}
