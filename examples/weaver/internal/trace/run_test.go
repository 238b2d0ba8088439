package trace

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/capture"
	"github.com/overweave/overweave/examples/weaver/internal/daemonrpc"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// TestLiveTraceFollowsNewPacket checks that a live trace ignores the packets that were sent before
// all hosts were watching, even if a capture reports them late, and that it waits for a slow reply.
func TestLiveTraceFollowsNewPacket(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		self := peer.MustParse("0a:00:00:00:00:01")
		calls, err := daemonrpc.New(gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: self, UID: 1}))
		require.NoError(t, err)
		go func() { _ = calls.Run(t.Context()) }()
		agent := NewAgent(Config{RPC: calls})
		w := &watch{end: func() {}}
		agent.watches[1] = w

		const udp = 17
		flow := capture.Flow{From: netip.MustParseAddr("10.32.0.1"), To: netip.MustParseAddr("10.32.0.2"), Protocol: udp, FromPort: 1000, ToPort: 7}
		early := flow
		early.FromPort--
		start := time.Now()
		report := func(delay time.Duration, f capture.Flow, seen time.Time) {
			time.AfterFunc(delay, func() {
				w.mu.Lock()
				defer w.mu.Unlock()
				w.seen = append(w.seen, sighting{Time: seen, Flow: f})
			})
		}
		w.seen = []sighting{{Time: start.Add(-time.Second), Flow: flow}} // an earlier packet of the same flow
		report(500*time.Millisecond, early, start.Add(-time.Millisecond))
		report(time.Second, flow, start.Add(time.Second))
		report(2*time.Second, flow.Reverse(), start.Add(2*time.Second))

		result := Result{Hops: []Hop{{Points: []Point{{Visible: true, Sent: -1, Answered: -1}}}}}
		result.From.Peer, result.From.Addr, result.Number = self, flow.From, udp
		r := run{agent: agent, result: &result, request: watchRequest{ID: 1}, hosts: []watchedHost{{peer: self}}}
		o, err := r.observe(t.Context(), true, time.Minute)
		require.NoError(t, err)
		require.Equal(t, flow, o.Flow)
		require.Equal(t, time.Second, result.Hops[0].Points[0].Answered)
	})
}
