package network

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func FuzzParseServices(f *testing.F) {
	const backend = `[{"service":"web","addr":"10.32.0.1/12"},{"service":"a b"}]`
	f.Add([]byte(`{"run":"ma1","amended":3,"backends":` + backend + `}`))
	f.Add([]byte(`{"edition":1,"added":` + backend + `,"removed":[{}]}`))
	f.Add([]byte(`{"service":"web","addr":"10.32.0.1/12"}`))
	f.Add([]byte(`{"id":"j","entries":[{"added":` + backend + `,"held":` + backend + `}]}`))

	f.Fuzz(func(t *testing.T, data []byte) {
		record, _ := parseRecord(data)
		require.Zero(t, record.Amended)
		a, _ := parseAmendment(data)
		changes := []serviceChange{{Added: record.Backends}, {Removed: a.Removed, Added: a.Added}}
		if h, valid := parseHeld(data, netip.MustParseAddr("10.32.0.1")); valid {
			changes = append(changes, serviceChange{Held: []heldAddr{h}})
		}
		for _, e := range parseJournal(data, "j") {
			changes = append(changes, e.serviceChange)
		}

		index := newServiceIndex()
		for _, c := range changes {
			require.False(t, slices.ContainsFunc(c.Added, Backend.invalid) || slices.ContainsFunc(c.Held, heldAddr.invalid))
			index.apply(1, c)
		}
		index.takeChanges(newNetworkTable(nil), newServiceTable(nil))

		index.drop(1)
		require.Zero(t, index.len())
	})
}
