package nft_test

import (
	"context"
	"os"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

func newHost(t *testing.T) (host *lab.Namespace, table func() *nft.Table) {
	h, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	ns, err := os.Open(h.Path())
	require.NoError(t, err)
	t.Cleanup(func() { _ = ns.Close() })
	return h.Namespace, func() *nft.Table { return nft.NewTable(nftables.TableFamilyINet, "t", int(ns.Fd())) }
}

// peers describes a table with a chain and two elements for each number.
func peers(numbers ...byte) func(*nft.Batch) {
	return func(b *nft.Batch) {
		b.Set(nftables.Set{Name: "known", KeyType: nftables.TypeIPAddr})
		b.Set(nftables.Set{Name: "peers", KeyType: nftables.TypeIPAddr, IsMap: true, DataType: nftables.TypeVerdict})
		b.Uint64Set(nft.Uint64Set{Name: "raw", Counter: true})
		b.Add("raw", nftables.SetElement{Key: []byte("12345678")})
		b.BaseChain("input", nftables.ChainTypeFilter, nftables.ChainHookInput, 0)
		b.Rule("input", nft.IPv4.Only(), nft.NotIn("known", nft.IPv4.Source), nft.Drop())
		b.Rule("input", nft.IPv4.Only(), nft.Dispatch("peers", nft.IPv4.Source))
		b.Rule("input", nft.In("raw", nft.Transport(8, 8)))
		for _, n := range numbers {
			chain, key := "peer"+string('0'+n), []byte{10, 0, 0, n}
			b.Chain(chain)
			b.Rule(chain, nft.Accept())
			b.Add("known", nftables.SetElement{Key: key})
			b.Add("peers", nftables.SetElement{Key: key, VerdictData: &expr.Verdict{Kind: expr.VerdictJump, Chain: chain}})
		}
	}
}

// TestForeignChanges checks that each kind of change is reported, found and repaired.
func TestForeignChanges(t *testing.T) {
	host, newTable := newHost(t)
	table, changed, ended := newTable(), make(chan struct{}, 100), make(chan error)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	go func() { ended <- table.Watch(ctx, func() { changed <- struct{}{} }) }()
	<-changed
	require.NoError(t, table.Replace(peers(1, 2)))
	require.NoError(t, table.Check())
	saved := nfttest.Run(t, host, "list ruleset")
	nfttest.Run(t, host, "add table inet other; add table ip t; delete table inet other; delete table ip t")
	require.Empty(t, changed, "own changes and other tables are not reported")

	for _, change := range []string{
		"flush ruleset",
		"flush table inet t",
		"flush ruleset\n" + saved,
		"add table inet t { flags dormant; }",
		"insert rule inet t input accept",
		"flush chain inet t peer1; add rule inet t peer1 drop",
		"add chain inet t input { type filter hook input priority 0; policy drop; }",
		"add chain inet t early { type filter hook input priority -1; }",
		"add chain inet t unused",
		"flush set inet t known",
		"add element inet t known { 10.0.0.9 }",
		"delete element inet t known { 10.0.0.1 }; add element inet t known { 10.0.0.9 }",
		"delete element inet t peers { 10.0.0.1 }; add element inet t peers { 10.0.0.1 : jump peer2 }",
	} {
		nfttest.Run(t, host, change)
		for table.Check() == nil {
			select {
			case <-changed:
			case <-ctx.Done():
				t.Fatalf("%q was not noticed", change)
			}
		}
		_, err := table.Sync(peers(1, 2))
		require.NoError(t, err, change)
		require.NoError(t, table.Check(), change)
		d, err := newTable().Sync(peers(1, 2))
		require.NoError(t, err, change)
		require.Zero(t, d, change)
		require.NotContains(t, nfttest.Run(t, host, "list ruleset"), "10.0.0.9", change)
	}
	cancel()
	require.NoError(t, <-ended)
}

func TestSyncKeepsWhatIsRight(t *testing.T) {
	host, newTable := newHost(t)
	table := newTable()
	d, err := table.Sync(peers(1, 2))
	require.NoError(t, err)
	require.True(t, d.Replaced)
	require.Len(t, d.Added, 5)

	for _, table := range []*nft.Table{table, newTable()} { // the second Table stands for a restarted process
		for _, numbers := range [][]byte{{2, 3}, {1, 2}} {
			d, err = table.Sync(peers(numbers...))
			require.NoError(t, err)
			require.Equal(t, []any{false, 1, 1}, []any{d.Replaced, len(d.Added), d.Removed})
			require.NoError(t, table.Check())
		}
	}

	// The element to delete is already gone, and Check has not been called.
	nfttest.Run(t, host, "flush set inet t known")
	d, err = table.Sync(peers(2))
	require.NoError(t, err)
	require.True(t, d.Replaced)
	require.Contains(t, nfttest.Reload(t, host), "elements = { 10.0.0.2 }")
	raw, err := table.Elements("raw")
	require.NoError(t, err)
	require.Equal(t, "12345678", string(raw[0].Key), "nft keeps the byte order")

	for _, rules := range []int{4, 0} {
		removed, err := table.Remove()
		require.NoError(t, err)
		require.Equal(t, rules, removed)
	}
}

func TestFailedUpdate(t *testing.T) {
	_, newTable := newHost(t)
	table := newTable()
	require.NoError(t, table.Replace(peers(1)))
	require.ErrorIs(t, table.Update(func(b *nft.Batch) {
		b.Add("known", nftables.SetElement{Key: []byte{10, 0, 0, 7}})
		b.Delete("known", nftables.SetElement{Key: []byte{10, 0, 0, 8}})
	}), os.ErrNotExist)
	list, err := table.Elements("known")
	require.NoError(t, err)
	require.Len(t, list, 1)
	require.Error(t, table.Check())
}
