package dns

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

// deliver passes what a table has broadcast to another table.
func deliver(t *testing.T, from *recorder, to *Table) {
	for _, d := range from.take() {
		_, err := to.receive(d.Encode()[0], decode)
		require.NoError(t, err)
	}
}

func TestSetHealth(t *testing.T) {
	const name = "db.weave.local"
	states := newFakePresence()
	here, err := New(Config{Bus: states.on(&recorder{self: peer1, known: map[peer.Name]bool{peer2: true}})})
	require.NoError(t, err)
	bus := &recorder{self: peer2}
	there, err := New(Config{Bus: bus, OnChange: func(e []Entry) { require.Equal(t, name+".", e[0].Hostname) }})
	require.NoError(t, err)
	local, remote := addrOf(1), addrOf(2)
	both := []netip.Addr{local, remote}
	require.NoError(t, here.Register(name, "c", local))
	require.NoError(t, there.Register(name, "c", remote))
	for i, step := range []struct {
		local, remote Health
		suspect       bool
		want          []netip.Addr
	}{
		{Healthy, Healthy, false, both},
		{Healthy, Unhealthy, false, both[:1]},
		{Unhealthy, Unhealthy, false, both},
		{Unhealthy, NotReady, false, both},
		{Healthy, NotReady, false, both},
		{Unhealthy, Healthy, false, both[1:]},
		{Unhealthy, Healthy, true, both}, // the healthy container may be gone, or only its daemon
		{NotReady, Unhealthy, true, both[:1]},
		{Unhealthy, Unhealthy, true, both[:1]},
		{Healthy, Unhealthy, false, both[:1]},
	} {
		states.set(peer2, presence.Present)
		if step.suspect {
			states.set(peer2, presence.Suspect)
		}
		require.NoError(t, here.SetHealth("c", local, step.local))
		require.NoError(t, there.SetHealth("c", remote, step.remote))
		deliver(t, bus, here)
		got, _ := here.Lookup(name)
		require.Equal(t, step.want, got, "step %d", i)
		require.Len(t, here.Entries(), 2)
	}
	got, _ := here.LookupFunc(name, func(addr netip.Addr) bool { return addr == remote })
	require.Equal(t, both[1:], got, "the client cannot use the healthy address")
	require.NoError(t, there.SetHealth("c", remote, Unhealthy))
	require.Empty(t, bus.take(), "nothing has changed")

	restarted, err := New(Config{Bus: &recorder{self: peer2}, Keep: func(Entry) bool { return true }})
	require.NoError(t, err)
	_, err = restarted.receive(there.state.Encode()[0], decode)
	require.NoError(t, err)
	require.Len(t, restarted.recs.addrs[remote], 1, "Keep does not adopt annotations")

	counts := func() []int { s := there.Status(); return []int{s.Live, s.Own, s.Tombstones} }
	require.Equal(t, []int{1, 1, 0}, counts(), "Status agrees with Entries")
	require.Equal(t, 1, there.Unregister(Match{Owner: "c"}))
	require.Equal(t, []int{0, 0, 1}, counts())
	require.Empty(t, there.recs.addrs, "the annotation is removed with its owner")
	require.ErrorIs(t, there.SetHealth("c", netip.IPv6Loopback(), Unhealthy), ErrNotIPv4)
}

func TestSetReverse(t *testing.T) {
	table, _ := newTestTable(t)
	reverse := func() string { name, _ := table.Reverse(addrOf(1)); return name }
	require.NoError(t, table.SetReverse("c", addrOf(1), "Shop-DB-1.weave.local"))
	require.Empty(t, reverse())
	require.NoError(t, table.Register("db.weave.local", "c", addrOf(1)))
	require.Equal(t, "db.weave.local.", reverse(), "the chosen name does not exist")
	require.NoError(t, table.Register("shop-db-1.weave.local", "c", addrOf(1)))
	require.Equal(t, "shop-db-1.weave.local.", reverse())
	require.NoError(t, table.Register("admin.weave.local", "sidecar", addrOf(1)))
	require.Equal(t, "shop-db-1.weave.local.", reverse(), "the first name has another owner")
	table.Unregister(Match{Owner: "sidecar"})

	_, sent, _, err := decode(table.state.Encode()[0], vectorClock)
	require.NoError(t, err)
	require.Equal(t, "admin.weave.local.", sent[0].Hostname, "Weave Net answers reverse lookups with the first name")

	require.NoError(t, table.SetReverse("c", addrOf(1), ""))
	require.Equal(t, "db.weave.local.", reverse())
}

// Config.OnChange may wait for a disk, and other peers must stop returning the address meanwhile.
func TestRemovalIsSentBeforeOnChange(t *testing.T) {
	bus, sent := &recorder{self: peer1}, 0
	table, err := New(Config{Bus: bus, OnChange: func([]Entry) { sent = len(bus.take()) }})
	require.NoError(t, err)
	require.NoError(t, table.Register("db.weave.local", "c", addrOf(1)))
	table.UnregisterAll()
	require.Equal(t, 1, sent)
}
