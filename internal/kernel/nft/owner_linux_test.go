package nft_test

import (
	"log/slog"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/repair"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestOwner(t *testing.T) {
	h, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	ns, err := os.Open(h.Path())
	require.NoError(t, err)
	defer ns.Close()
	other := nft.NewTable(nftables.TableFamilyINet, "t", int(ns.Fd())) // another program, or a previous run
	chains := func() []string {
		names, err := other.Chains()
		require.NoError(t, err)
		return names
	}
	loop, describe, changes := repair.NewLoop(slog.New(slog.DiscardHandler)), peers(1), []bool(nil)
	owner := nft.Keep(loop, nft.Spec{
		Family: nftables.TableFamilyINet, Name: "t", NetNS: int(ns.Fd()), Lock: new(sync.Mutex),
		Describe: func(b *nft.Batch) { describe(b) },
		Changed:  func(_ nft.Difference, restored bool) { changes = append(changes, restored) },
	})
	now := time.Now()
	pass := func() (repairs int, faults []string) {
		now = now.Add(repair.Interval)
		loop.Pass(t.Context(), now)
		return loop.Status()
	}

	require.NoError(t, other.Replace(peers(2)))
	pass()
	require.Contains(t, chains(), "peer2", "nothing is pruned before the first Apply")
	require.NoError(t, owner.Apply())
	require.ElementsMatch(t, []string{"input", "peer1"}, chains())

	_, err = other.Remove()
	require.NoError(t, err)
	repairs, faults := pass()
	require.ElementsMatch(t, []string{"input", "peer1"}, chains())
	require.Equal(t, 1, repairs)
	require.Empty(t, faults)
	require.Equal(t, []bool{false, true}, changes)

	describe = func(b *nft.Batch) { peers(1)(b); b.Rule("input", nft.Jump("missing")) }
	require.Error(t, owner.Apply())
	_, faults = pass()
	require.Len(t, faults, 1)

	describe = func(*nft.Batch) {}
	_, faults = pass()
	require.Empty(t, faults)
	require.Empty(t, chains(), "an empty description removes the table")
}

func TestGroupChangesTablesInOneTransaction(t *testing.T) {
	h, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	file, err := os.Open(h.Path())
	require.NoError(t, err)
	defer file.Close()
	ns := int(file.Fd())
	generation := func() uint32 {
		n, err := nft.Generation(ns)
		require.NoError(t, err)
		return n
	}
	var group nft.Group
	var edits []nft.Edit
	var tables []*nft.Table
	wanted := []string{"first"}
	for _, family := range []nftables.TableFamily{nftables.TableFamilyINet, nftables.TableFamilyIPv4} {
		owner := group.Keep(repair.NewLoop(nil), nft.Spec{Family: family, Name: "t", NetNS: ns, Describe: func(b *nft.Batch) {
			for _, name := range wanted {
				b.Chain(name)
			}
		}})
		require.NoError(t, owner.Apply())
		edits = append(edits, nft.Edit{Owner: owner, Fill: func(b *nft.Batch) { b.Chain(wanted[len(wanted)-1]) }})
		tables = append(tables, nft.NewTable(family, "t", ns))
	}
	add := func(chain string) {
		wanted = append(wanted, chain)
		require.NoError(t, nft.ChangeAll(edits...))
		for _, table := range tables {
			names, err := table.Chains()
			require.NoError(t, err)
			require.ElementsMatch(t, wanted, names)
		}
	}

	before := generation()
	add("second")
	require.Equal(t, before+1, generation())
	_, err = tables[0].Remove()
	require.NoError(t, err)
	add("third")
}
