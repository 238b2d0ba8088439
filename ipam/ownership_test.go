package ipam

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/conflict"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// TestManyDenied: a rival has taken over all our ranges, and uses all addresses that we use. All are requested within
// seconds; then we accept its ring, and request them less and less often.
func TestManyDenied(t *testing.T) {
	labtest.Heavy(t)
	const inUse = 1000
	x := actor(t, 1, "10.32.0.0/16", Seed(p(1), p(2)))
	x.start(testTime)
	for i := range inUse {
		_, _, _ = x.requests.allocate(fmt.Sprint(i), x.subnet, Preference{}, testTime)
	}
	x.out = outbox{}
	taken, _ := x.ring.Transfer(p(1), p(2))
	asked := make(map[addr.Range]int)
	late := 0
	for s := time.Duration(0); s < time.Hour; s += tick {
		now := testTime.Add(s)
		require.NoError(t, x.receive(p(2), wire.State{Ring: taken, CopyOf: p(2)}, now))
		x.tick(now)
		for list := x.takeOut().requests; len(list) > 0; list = x.takeOut().requests {
			require.LessOrEqual(t, len(list), window)
			for _, r := range list {
				asked[r.want]++
				x.denied(p(2), r.want, now)
			}
			if s > 30*time.Minute {
				late += len(list)
			}
		}
		if s > time.Minute {
			require.Len(t, asked, inUse)
			require.Empty(t, x.disputes)
		}
	}
	require.Len(t, x.ownership.listStrays(), inUse, "in use here all the same")
	require.InDelta(t, inUse*30/4, late, inUse, "every four minutes")
}

// TestManyGranted: a rival has taken over all our ranges, and uses none of them. It grants all addresses that we use, also if
// they are more than a conflict lists.
func TestManyGranted(t *testing.T) {
	labtest.Heavy(t)
	for _, inUse := range []int{65, 300, 1200} {
		x, claimant := actor(t, 1, "10.32.0.0/16", Seed(p(1), p(2))), actor(t, 2, "10.32.0.0/16", Seed(p(1), p(2)))
		x.start(testTime)
		claimant.start(testTime)
		for i := range inUse {
			x.allocateTo(fmt.Sprint(i), netip.PrefixFrom(x.universe.Start.Add(addr.From64(uint64(2*i+1))).Netip(true), 16))
		}
		taken, _ := claimant.ring.Transfer(p(1), p(2))
		claimant.changeRing(taken)
		for s := time.Duration(0); s < 5*time.Minute; s += tick {
			now := testTime.Add(s)
			require.NoError(t, x.receive(p(2), wire.State{Ring: claimant.ring, CopyOf: p(2)}, now))
			x.tick(now)
			for _, r := range x.takeOut().requests {
				claimant.transfers.requested(p(1), r.want, now)
			}
			for _, d := range claimant.takeOut().denials {
				x.denied(p(2), d.want, now)
			}
		}
		require.Empty(t, x.disputes, "%d in use", inUse)
		require.Empty(t, x.ownership.listStrays())
		for i := range inUse {
			require.Equal(t, p(1), claimant.ring.Owner(x.universe.Start.Add(addr.From64(uint64(2*i+1)))))
		}
	}
}

// TestRivalLosesItsClaim: the rival returns without its store, and gets the ring from us. The dispute ends, as no peer claims
// our range any more.
func TestRivalLosesItsClaim(t *testing.T) {
	x := actor(t, 1, "10.32.0.0/24", Seed(p(1), p(2)))
	x.start(testTime)
	_, _, _ = x.requests.allocate("x", x.subnet, Preference{}, testTime)
	taken, _ := x.ring.Transfer(p(1), p(2))
	require.NoError(t, x.receive(p(2), wire.State{Ring: taken, CopyOf: p(2)}, testTime))
	require.Len(t, x.disputes, 1)
	require.NoError(t, x.receive(p(2), wire.State{Ring: x.ring, CopyOf: p(2)}, testTime.Add(time.Minute)))
	require.Empty(t, x.disputes)
	require.EqualValues(t, 127, x.free.Len().Uint64())
}

// TestSilentPeerDelaysNoRequests: a peer that does not answer delays no requests to others, and is asked again.
func TestSilentPeerDelaysNoRequests(t *testing.T) {
	x := actor(t, 1, "10.32.0.0/16", Seed(p(1), p(2), p(3)))
	x.start(testTime)
	for _, piece := range x.ring.Ranges() {
		for i := range uint64(100) {
			x.allocateTo(fmt.Sprint(piece.Peer, i), netip.PrefixFrom(piece.Start.Add(addr.From64(i)).Netip(true), 16))
		}
	}
	asked := make(map[peer.Name]int)
	for i := range 3 {
		now := testTime.Add(time.Duration(i) * tick)
		x.tick(now)
		for list := x.takeOut().requests; len(list) > 0; list = x.takeOut().requests {
			for _, r := range list {
				asked[r.to[0]]++
				if r.to[0] == p(3) {
					x.denied(p(3), r.want, now)
				}
			}
		}
	}
	require.Equal(t, map[peer.Name]int{p(2): 3 * window, p(3): 100}, asked)
}

// TestSilentDonor: a peer with far more free addresses than another does not answer.
func TestSilentDonor(t *testing.T) {
	x := actor(t, 3, "10.32.0.0/16", Observer())
	x.start(testTime)
	r := ring.Divide(x.universe, []peer.Name{p(1), p(2)})
	r.Tokens[1].Free = 20
	require.NoError(t, x.receive(p(2), wire.State{Ring: r, CopyOf: p(2)}, testTime))
	_, w, err := x.requests.allocate("x", x.subnet, Preference{}, testTime)
	require.NoError(t, err)
	require.NotNil(t, w)
	first := x.takeOut().requests[0].to[0]
	x.tick(testTime.Add(tick))
	require.NotEqual(t, first, x.takeOut().requests[0].to[0], "each was asked once")
	x.tick(testTime.Add(2 * tick))
	require.Len(t, x.takeOut().requests[0].to, 2, "both are asked again")
}

// TestLateStateOfRival: a ring that the rival has sent before its takeover does not end the dispute.
func TestLateStateOfRival(t *testing.T) {
	x := actor(t, 1, "10.32.0.0/24", Seed(p(1), p(2)))
	x.start(testTime)
	before := x.ring
	_, _, _ = x.requests.allocate("x", x.subnet, Preference{}, testTime)
	taken, _ := before.Transfer(p(1), p(2))
	require.NoError(t, x.receive(p(2), wire.State{Ring: taken, CopyOf: p(2)}, testTime))
	require.Len(t, x.disputes, 1)
	require.NoError(t, x.receive(p(2), wire.State{Ring: before, CopyOf: p(2)}, testTime))
	require.Len(t, x.disputes, 1)
	require.True(t, x.free.Empty())
	back, _ := taken.Transfer(p(2), p(1))
	require.NoError(t, x.receive(p(2), wire.State{Ring: back, CopyOf: p(2)}, testTime))
	require.Empty(t, x.disputes, "it gave all back")
}

// TestHoldDownEnds: the length of hold-downs does not depend on how many peers of another cluster are reachable.
func TestHoldDownEnds(t *testing.T) {
	for _, joins := range []bool{false, true} {
		x := actor(t, 1, "10.32.0.0/16", Seed(p(1), p(2)))
		x.start(testTime)
		in := ring.Divide(x.universe, []peer.Name{p(3), p(4)})
		in.Tokens[0].Free -= 10
		stopped := 0
		for s := range 3600 {
			now := testTime.Add(time.Duration(s) * time.Second)
			if s%5 == 0 {
				x.tick(now)
			}
			_ = x.receive(0, wire.State{Ring: in, CopyOf: peer.Name(0x5000 + s%300), Merges: joins}, now)
			if x.blocked(blocksAllocation) != 0 {
				stopped++
			}
		}
		if joins {
			require.Positive(t, stopped)
		}
		require.Less(t, stopped, 60, "of an hour, in seconds")
	}
}

// TestHoldDownsAreBounded: many rings that give way, each with a peer that keeps asking, do not block allocation.
func TestHoldDownsAreBounded(t *testing.T) {
	x := actor(t, 1, "10.32.0.0/16", Seed(p(1), p(2)))
	x.start(testTime)
	stopped := 0
	for s := range 3600 {
		now := testTime.Add(time.Duration(s) * time.Second)
		if s%5 == 0 {
			x.tick(now)
		}
		guest := p(3 + s%16)
		in := ring.Divide(x.universe, []peer.Name{guest, p(60)})
		in.Tokens[0].Free -= 10
		_ = x.receive(0, wire.State{Ring: in, CopyOf: guest, Merges: true}, now)
		x.holdDown.AddressRequested(guest, now)
		x.takeOut()
		if x.blocked(blocksAllocation) != 0 {
			stopped++
		}
	}
	const late = 6 * int(tick/time.Second) // each time is over at a tick
	require.LessOrEqual(t, stopped, 6*int(conflict.MaxHoldDown/time.Second)+late, "of an hour, in seconds")
}

// TestHoldDownForTwoRings: requests of the first ring still extend the hold-down after a second ring is received.
func TestHoldDownForTwoRings(t *testing.T) {
	x := actor(t, 1, "10.32.0.0/16", Seed(p(1), p(2)))
	x.start(testTime)
	for i, seeds := range [][]peer.Name{{p(3), p(4)}, {p(6), p(7)}} {
		in := ring.Divide(x.universe, seeds)
		in.Tokens[0].Free -= 10
		_ = x.receive(0, wire.State{Ring: in, CopyOf: seeds[0], Merges: true}, testTime.Add(time.Duration(i)*time.Second))
	}
	x.holdDown.AddressRequested(p(3), testTime.Add(4*time.Second))
	x.tick(testTime.Add(8 * time.Second))
	require.False(t, x.blocked(blocksAllocation) == 0)
	x.tick(testTime.Add(9 * time.Second))
	require.True(t, x.blocked(blocksAllocation) == 0)
	x.holdDown.Begin(nil, testTime.Add(10*time.Second))
	x.holdDown.AddressRequested(p(3), testTime.Add(12*time.Second))
	x.tick(testTime.Add(15 * time.Second))
	require.True(t, x.blocked(blocksAllocation) == 0, "that one is over")
}

// TestHoldDownIsExtended: a hold-down lasts as long as peers ask for the addresses that they use, up to its limit.
func TestHoldDownIsExtended(t *testing.T) {
	x := actor(t, 1, "10.32.0.0/16", Seed(p(1), p(2)))
	x.start(testTime)
	in := ring.Divide(x.universe, []peer.Name{p(3), p(4)})
	in.Tokens[0].Free -= 10
	_ = x.receive(0, wire.State{Ring: in, CopyOf: p(3), Merges: true}, testTime)
	for s := range 300 {
		now := testTime.Add(time.Duration(s) * time.Second)
		x.tick(now)
		require.Equal(t, now.Sub(testTime) >= conflict.MaxHoldDown, x.blocked(blocksAllocation) == 0, "after %d s", s)
		x.transfers.requested(p(3), x.universe, now)
		out := x.takeOut()
		require.Equal(t, now.Sub(testTime) >= conflict.MaxHoldDown, len(out.updates)+len(out.grantees) > 0, "nor is space given away")
		x.transfers.requested(p(3), addr.Single(x.universe.Start.Add(addr.From64(uint64(s)))), now)
		x.takeOut()
	}
}
