package nft_test

import (
	"context"
	"net"
	"regexp"
	"sync"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestReplaceLetsNothingThrough sends datagrams while a table that drops them is replaced again and again.
func TestReplaceLetsNothingThrough(t *testing.T) {
	host, newTable := newHost(t)
	blocking := func(b *nft.Batch) {
		b.Set(nftables.Set{Name: "blocked", KeyType: nftables.TypeIPAddr, IsMap: true, DataType: nftables.TypeVerdict})
		b.Chain("deny")
		b.Rule("deny", nft.Drop())
		b.Add("blocked", nftables.SetElement{Key: []byte{127, 0, 0, 1}, VerdictData: &expr.Verdict{Kind: expr.VerdictGoto, Chain: "deny"}})
		b.BaseChain("output", nftables.ChainTypeFilter, nftables.ChainHookOutput, 0)
		for range 50 { // makes it likely that a packet is in the chain during the commit
			b.Rule("output", nft.IPv4.Only(), nft.Count())
		}
		b.Rule("output", nft.IPv4.Only(), nft.Dispatch("blocked", nft.IPv4.Source))
	}
	conn, err := host.ListenPacket("udp4", "127.0.0.1:0")
	require.NoError(t, err)
	defer conn.Close()
	require.True(t, passes(conn))
	require.NoError(t, newTable().Replace(blocking))

	var sender sync.WaitGroup
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	passed := 0
	sender.Go(func() {
		for ctx.Err() == nil {
			if passes(conn) {
				passed++
			}
		}
	})
	for range labtest.Size(t, 20, 200) {
		require.NoError(t, newTable().Replace(blocking))
	}
	stop()
	sender.Wait()
	require.Zero(t, passed)
}

// passes sends a datagram to the socket itself. That fails if the output hook drops the datagram.
func passes(conn net.PacketConn) bool {
	_, err := conn.WriteTo(nil, conn.LocalAddr())
	return err == nil
}

func TestReplaceLeavesNothingBehind(t *testing.T) {
	_, newTable := newHost(t)
	table := newTable()
	withSet := func(name string, kind nftables.SetDatatype, key ...byte) func(*nft.Batch) {
		return func(b *nft.Batch) {
			b.BaseChain(name, nftables.ChainTypeFilter, nftables.ChainHookInput, 0)
			b.Rule(name, nft.Count())
			b.Set(nftables.Set{Name: name, KeyType: kind})
			b.Add(name, nftables.SetElement{Key: key})
		}
	}
	for i, fill := range []func(*nft.Batch){
		withSet("first", nftables.TypeIPAddr, 10, 0, 0, 1),
		withSet("first", nftables.TypeIPAddr, 10, 0, 0, 2),
		withSet("first", nftables.TypeInetService, 0, 80),
		withSet("second", nftables.TypeInetService, 0, 80),
	} {
		require.NoError(t, table.Replace(fill), "step %d", i)
		require.NoError(t, table.Check(), "step %d", i)
	}
	_, err := table.Elements("first")
	require.Error(t, err)
}

// withRanges describes a table with a set of n ranges, which all end at the address 10.1.0.last.
func withRanges(n int, last byte) func(*nft.Batch) {
	return func(b *nft.Batch) {
		key := nftables.MustConcatSetType(nftables.TypeIPAddr, nftables.TypeIPAddr)
		b.Set(nftables.Set{Name: "ranges", KeyType: key, Interval: true, Concatenation: true})
		b.BaseChain("input", nftables.ChainTypeFilter, nftables.ChainHookInput, 0)
		b.Rule("input", nft.IPv4.Only(), nft.In("ranges", nft.IPv4.Source, nft.IPv4.Source), nft.Drop())
		for i := range n {
			addr := []byte{10, 0, byte(i >> 8), byte(i)}
			b.Add("ranges", nftables.SetElement{Key: nft.Key(addr, []byte{10, 1, 0, 1}), KeyEnd: nft.Key(addr, []byte{10, 1, 0, last})})
		}
	}
}

// TestReplaceRenewsSetsOfRanges tells from the kernel's handles that only the set is new.
func TestReplaceRenewsSetsOfRanges(t *testing.T) {
	program := labtest.RequireTool(t, "nft", "nftables")
	host, newTable := newHost(t)
	replace := func(last byte) (tableHandle, setHandle string) {
		table := newTable()
		require.NoError(t, table.Replace(withRanges(10, last)))
		require.NoError(t, table.Check())
		out, err := host.Command(t.Context(), program, "--handle", "list", "ruleset").Output()
		require.NoError(t, err)
		handles := regexp.MustCompile(`(?:table|set) .* handle \d+`).FindAllString(string(out), -1)
		require.Len(t, handles, 2)
		return handles[0], handles[1]
	}
	table, set := replace(80)
	_, unchanged := replace(80)
	require.Equal(t, set, unchanged)
	sameTable, renewed := replace(90)
	require.Equal(t, table, sameTable)
	require.NotEqual(t, set, renewed)
}

// TestNewTableNeedsNoDeletion relies on the kernel's numbering of tables: a deleted table would have used up a handle.
func TestNewTableNeedsNoDeletion(t *testing.T) {
	host, newTable := newHost(t)
	require.NoError(t, newTable().Replace(func(b *nft.Batch) { b.Chain("first") }))
	require.Error(t, newTable().Create(func(b *nft.Batch) { b.Chain("second") }), "the table exists")
	list := host.Command(t.Context(), labtest.RequireTool(t, "nft", "nftables"), "--handle", "list", "ruleset")
	text, err := list.Output()
	require.NoError(t, err)
	require.Contains(t, string(text), "table inet t { # handle 1\n")
	require.NotContains(t, string(text), "second")
}
