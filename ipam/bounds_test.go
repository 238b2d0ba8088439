package ipam

import (
	"context"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/paxos"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// TestOutboxIsBounded: the outbox is bounded, however long nothing can be sent.
func TestOutboxIsBounded(t *testing.T) {
	var post outbox
	for i := range 20000 {
		var later outbox
		later.queryAll([]peer.Name{peer.Name(i + 1)})
		later.queryAll([]peer.Name{1})
		later.deny(peer.Name(i+1), addr.Single(addr.From64(uint64(i))))
		later.request(request{want: addr.Single(addr.From64(uint64(i)))})
		post.add(later)
	}
	require.Len(t, post.queries, maxQueries)
	require.Len(t, post.updates, maxUpdates)
	require.Len(t, post.denials, maxDenials)
	require.Len(t, post.requests, maxRequests)
}

// badRing is a ring with so many seeds, which conflicts with all others.
func badRing(seeds int) *ring.Ring {
	r := ring.Divide(addr.FromPrefix(netip.MustParsePrefix("10.32.0.0/24")), []peer.Name{9})
	r.Seeds = make([]peer.Name, seeds)
	for i := range r.Seeds {
		r.Seeds[i] = 0xaabbcc000000 + peer.Name(i)
	}
	return r
}

// TestFaultsAreBounded: neither long lists of seeds nor many senders use much memory, and new faults replace old ones.
func TestFaultsAreBounded(t *testing.T) {
	for _, form := range []wire.Codec{new(wire.Gob), wire.Compact{}} {
		_, err := form.DecodeState(form.EncodeState(wire.State{Ring: badRing(paxos.MaxVoters + 1), CopyOf: 77}))
		require.Error(t, err)
	}
	c := actor(t, 1, "10.32.0.0/24", Seed(p(1), p(2)))
	for i := range 3 * maxFaults {
		s := wire.State{Ring: badRing(paxos.MaxVoters), CopyOf: peer.Name(1000 + i)}
		require.ErrorIs(t, c.receive(0, s, testTime.Add(time.Duration(i)*time.Second)), ring.ErrSeeds)
	}
	require.Len(t, c.merging.faults, maxFaults)
	require.Contains(t, c.merging.faults, peer.Name(1000+3*maxFaults-1), "the latest")
	for _, f := range c.merging.listFaults() {
		require.Less(t, len(f.Reason), 500)
		require.Contains(t, f.Reason, "and 4088 more")
	}
}

// onlyMember is a mesh of which only one peer is a member.
type onlyMember struct{ member peer.Name }

func (m onlyMember) Reachable(p peer.Name) bool { return p == m.member }
func (onlyMember) Count() int                   { return 2 }
func (m onlyMember) Names() []peer.Name         { return []peer.Name{m.member} }

// TestFaultsOfUnknownSenders: rings with invented names count as one unknown sender.
func TestFaultsOfUnknownSenders(t *testing.T) {
	c := actor(t, 1, "10.32.0.0/24", Seed(p(1), p(2)))
	c.members = onlyMember{p(2)}
	for i := range 100 {
		require.Error(t, c.receive(0, wire.State{Ring: badRing(1), CopyOf: peer.Name(1000 + i)}, testTime))
	}
	require.Error(t, c.receive(0, wire.State{Ring: badRing(1), CopyOf: p(2)}, testTime))
	list := c.merging.listFaults()
	require.Len(t, list, 2)
	require.Equal(t, []peer.Name{0, p(2)}, []peer.Name{list[0].Peer, list[1].Peer})
	require.EqualValues(t, 100, list[0].Times)
}

// TestProposalsAreChecked: a received proposal names a sorted, bounded set of peers.
func TestProposalsAreChecked(t *testing.T) {
	many := make([]peer.Name, wire.MaxProposed+1)
	for i := range many {
		many[i] = peer.Name(i + 1)
	}
	for _, form := range []wire.Codec{new(wire.Gob), wire.Compact{}} {
		for _, bad := range [][]peer.Name{{2, 2}, {3, 1}, many} {
			_, err := form.DecodeState(form.EncodeState(wire.State{Reclaim: wire.Announcement{Proposal: wire.Proposal{Peers: bad}}}))
			require.Error(t, err)
			_, err = form.DecodeState(form.EncodeState(wire.State{Reclaim: wire.Announcement{Promises: map[peer.Name]wire.Proposal{7: {Peers: bad}}}}))
			require.Error(t, err)
		}
		_, err := form.DecodeState(form.EncodeState(wire.State{Reclaim: wire.Announcement{Proposal: wire.Proposal{Peers: many[:wire.MaxProposed]}}}))
		require.NoError(t, err)
	}
}

// TestDenialEndsWithMoreFreeSpace: a peer that has denied a range, and reports more free addresses later, is asked again. A
// ring that was already on its way does not count.
func TestDenialEndsWithMoreFreeSpace(t *testing.T) {
	c := actor(t, 1, "10.32.0.0/24", Seed(p(1), p(2)))
	want := c.universe
	tells := func(free uint64) {
		next := c.ring.Report(p(2), func(addr.Range) uint64 { return free }, nil)
		c.changeRing(next)
	}
	tells(50)
	require.Equal(t, []peer.Name{p(2)}, c.requests.donors(want, testTime))
	c.denied(p(2), want, testTime)
	require.Empty(t, c.requests.donors(want, testTime), "50 is what it told before")
	tells(0)
	require.Empty(t, c.requests.donors(want, testTime))
	tells(10)
	require.Empty(t, c.requests.donors(want, testTime), "or all who wait would ask each other as fast as the network allows")
	later := testTime.Add(deniedLeast)
	require.Equal(t, []peer.Name{p(2)}, c.requests.donors(want, later))
	c.denied(p(2), want, later)
	require.Empty(t, c.requests.donors(want, later.Add(deniedLeast)), "no more than before")
	require.NotEmpty(t, c.requests.donors(want, later.Add(deniedFor)))
}

// TestContactAgeInCachedState: a state is encoded once and reused, but not for so long that an old contact seems younger.
func TestContactAgeInCachedState(t *testing.T) {
	v := &snapshot{state: wire.State{CopyOf: 1, Ring: badRing(1), Contact: testTime}}
	for _, form := range []wire.Codec{new(wire.Gob), wire.Compact{}} {
		for after := range 40 {
			s, err := form.DecodeState(v.encode(testTime.Add(time.Duration(after)*time.Second), form, func() map[peer.Name]peer.UID { return nil }))
			require.NoError(t, err)
			require.GreaterOrEqual(t, s.Age, uint64(after), "plus 1, less what an encoding is kept for")
		}
		v.encoded = nil
	}
}

// slowSender cannot send to some; it notes what it was asked to.
type slowSender struct {
	gossip.Sender
	slow peer.Name
	sent []peer.Name
}

func (s *slowSender) Unicast(ctx context.Context, to peer.Name, _ []byte) error {
	s.sent = append(s.sent, to)
	if to == s.slow {
		<-ctx.Done()
		return ctx.Err()
	}
	return nil
}

// TestSlowPeerDelaysNoOther: a peer that cannot be sent to delays the others by one timeout. Messages that calls wait for go
// first.
func TestSlowPeerDelaysNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &slowSender{slow: 2}
		a := &Allocator{support: new(patchSupport), sender: s, codec: new(wire.Gob), now: time.Now, core: actor(t, 1, "10.32.0.0/24", Seed(p(1), p(2)))}
		a.published.Store(a.core.snapshot(nil))
		var out outbox
		for i := range 5 {
			want := addr.Single(addr.From64(uint64(i)))
			out.deny(2, want)
			out.request(request{want: want, to: []peer.Name{2, 3}})
		}
		out.deny(4, a.core.universe)
		out.queryAll([]peer.Name{2})
		out.queryAll([]peer.Name{5})
		begun := time.Now()
		a.send(t.Context(), out)
		require.Equal(t, sendTimeout, time.Since(begun))
		require.Equal(t, []peer.Name{2, 3, 3, 3, 3, 3, 4, 4, 5}, s.sent)
		require.Equal(t, 1, len(slices.DeleteFunc(s.sent, func(p peer.Name) bool { return p != 2 })))
	})
}
