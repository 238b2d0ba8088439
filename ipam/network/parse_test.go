package network

import (
	"encoding/json"
	"net/netip"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func FuzzParseUnenforced(f *testing.F) {
	f.Add("ma1", "no nftables", []byte(`{"run":1}`))
	f.Add("ma1", "", []byte(`{"run":"`))

	f.Fuzz(func(t *testing.T, run, reason string, garbage []byte) {
		parseUnenforced(garbage)

		value, err := json.Marshal(peerRecord{Run: run, Unenforced: reason, Backends: []Backend{{}}})
		require.NoError(t, err)
		record, err := parseRecord(value)
		require.NoError(t, err)

		got, ok := parseUnenforced(value)
		require.True(t, ok)
		require.Equal(t, record.Unenforced, got)
	})
}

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
