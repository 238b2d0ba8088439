package neighbour

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

func numbered(i int) Message {
	n := [4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)}
	return Message{Source: overlay.MAC{2, 0, n[0], n[1], n[2], n[3]}, Claim: netip.AddrFrom4(n)}
}

func TestTableIsBounded(t *testing.T) {
	var table Table
	now, honest := time.Now(), numbered(0)
	table.Handle(now, honest, 1, false)
	for i := range 2 * maxPerPeer {
		table.Handle(now, numbered(1+i), 2, false)
	}
	require.Len(t, table.entries, 1+maxPerPeer)
	require.Contains(t, table.entries, numbered(2*maxPerPeer).Claim, "the oldest bindings are evicted")
	for i := range maxBindings {
		table.Handle(now, numbered(1<<20+i), peer.Name(3+i%100), false)
	}
	require.Len(t, table.entries, maxBindings)
	require.Contains(t, table.entries, honest.Claim)

	table.ForgetPeer(1)
	require.NotContains(t, table.entries, honest.Claim)
	table.Expire(now.Add(maxAge + time.Second))
	require.Empty(t, table.entries)
	require.Empty(t, table.byPeer)
}

func TestTooManyRequestsAreFlooded(t *testing.T) {
	var table Table
	now, target := time.Now(), numbered(0)
	table.Handle(now, target, 2, false)
	ask := func(i int) Binding {
		m := numbered(i)
		table.Handle(now, m, 1, true)
		m.Target = target.Claim
		return table.Handle(now, m, 1, true).To
	}
	for i := range maxRequests {
		require.Equal(t, Binding{target.Source, 2}, ask(1+i))
	}
	require.Zero(t, ask(1+maxRequests))
	now = now.Add(2 * retryWindow)
	require.NotZero(t, ask(1), "a request after so long is no retransmission")
}

func TestReports(t *testing.T) {
	var table Table
	now, m := time.Now(), numbered(1)
	require.Equal(t, Result{New: true, Report: true}, table.Handle(now, m, 1, false))
	require.Equal(t, Result{}, table.Handle(now, m, 1, false))
	require.Equal(t, Result{Report: true}, table.Handle(now.Add(reportInterval), m, 1, false))
	other := Message{Source: overlay.MAC{2, 9}, Claim: m.Claim}
	require.Equal(t, Result{New: true, Report: true, Previous: Binding{m.Source, 1}}, table.Handle(now.Add(reportInterval), other, 2, false))
}
