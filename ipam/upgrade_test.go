package ipam_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/internal/roster"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// These tests start from stores that only earlier releases write. The reclaim delay is ten minutes.

// editStores kills all hosts, and changes the state that each of them has stored.
func (w *world) editStores(edit func(*wire.SavedState)) {
	for _, n := range w.sorted() {
		w.kill(n.name)
	}

	for _, store := range w.stores {
		saved, err := store.Load()
		require.NoError(w.t, err)
		s, err := wire.DecodeSaved(saved.State)
		require.NoError(w.t, err)

		edit(&s)
		require.NoError(w.t, store.Commit(ipam.Change{State: wire.EncodeSaved(s)}))
	}
}

// startHosts starts some hosts again, and gives them time to elect voters.
func (w *world) startHosts(tweak func(*ipam.Config), hosts ...int) {
	for _, i := range hosts {
		w.start(i, tweak)
	}
	w.pass(time.Minute)
}

// restartWithoutRosters kills all hosts, and starts some of them with stores like those of release 0.6.
func (w *world) restartWithoutRosters(tweak func(*ipam.Config), hosts ...int) {
	w.editStores(func(s *wire.SavedState) { s.Roster = nil })
	w.startHosts(tweak, hosts...)
}

// storePromise kills all hosts, and leaves the stores as if they had no voters and had promised the proposer that
// it may reclaim the host gone.
func (w *world) storePromise(proposer, gone int) {
	// The restarted proposer must go by its store, because the clock is behind this round.
	round := uint64(time.Now().Add(24 * time.Hour).Unix())

	w.editStores(func(s *wire.SavedState) {
		s.Roster.Roster = roster.Roster{}
		switch s.Peer {
		case name(gone):
		case name(proposer):
			s.Round = round
		default:
			s.Promises = map[peer.Name]wire.Proposal{name(proposer): {Round: round, Epochs: 1, Peers: []peer.Name{name(gone)}}}
		}
	})
}

func TestStoredRingWithoutRoster(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		four(w)
		w.restartWithoutRosters(reclaiming, 1, 2, 3, 4)
		w.requireVoters(1, 2, 3, 4)
	})
}

// The dead owner has never announced a role, so it might still count a majority by address space.
func TestDeadOwnerWithoutRoleNeedsRmpeer(t *testing.T) {
	for _, universe := range []string{"10.32.0.0/12", "fd00:1::/64"} {
		inWorld(t, universe, gossiptest.Config{Seed: 1}, func(t *testing.T, w *world) {
			four(w)
			w.restartWithoutRosters(reclaiming, 1, 2, 3)
			w.pass(15 * time.Minute)

			advice := fmt.Sprintf("voters cannot be elected while %v(host4) is unreachable; use 'rmpeer' if it is gone for good", name(4))
			for _, n := range w.sorted() {
				w.allocate(n, "job")
				require.Equal(t, advice, n.Status().ReclaimOff)
				require.Empty(t, n.Status().Voters)
			}

			_, err := w.nodes[name(2)].TakeOver(w.within(time.Minute), name(4))
			require.NoError(t, err)
			w.pass(time.Minute)
			w.requireVoters(1, 2, 3)
			require.Empty(t, w.nodes[name(1)].Status().ReclaimOff)

			w.kill(name(3))
			w.pass(13 * time.Minute)
			w.requireAllReclaimed()
		})
	}
}

func TestStoredRosterInWhichAllHostsVote(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		w.found(3)
		for i := 4; i <= 8; i++ {
			w.join(i)
		}
		w.pass(time.Minute)

		w.editStores(func(s *wire.SavedState) {
			s.Roster.Voters = nil
			for i := 1; i <= 8; i++ {
				s.Roster.Voters = append(s.Roster.Voters, roster.Voter{Peer: name(i), Term: 1})
			}
		})
		w.startHosts(soon(seed(1, 2, 3)), 1, 3, 4, 5, 6, 7, 8)
		w.requireVoters(1, 3, 4, 5, 6)

		w.pass(13 * time.Minute)
		w.requireAllReclaimed()
	})
}

func TestStoredPromiseEndsWhenTheProposerRestarts(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		four(w)
		w.storePromise(1, 4)
		w.startHosts(reclaiming, 1, 2, 3)
		w.requireVoters(1, 2, 3)

		w.pass(13 * time.Minute)
		w.requireAllReclaimed()
	})
}

// The proposer may have taken the ranges of host 4, and may be allocating from them beyond a partition.
func TestStoredPromiseLastsUntilTheProposerIsRemoved(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		four(w)
		w.storePromise(1, 4)
		w.pass(time.Hour)
		w.startHosts(reclaiming, 2, 3, 4)
		w.pass(15 * time.Minute)

		two, returned := w.nodes[name(2)], w.nodes[name(4)]
		require.True(t, returned.Status().Fenced)
		require.Empty(t, two.Status().Voters)

		_, err := two.TakeOver(w.within(time.Minute), name(1))
		require.NoError(t, err)
		w.pass(2 * time.Minute)
		w.requireVoters(2, 3, 4)
		w.requireAllReclaimed()
	})
}

// Up to release 0.9, a peer stored the absent owners as a promise with the round 0 while a ballot was open.
func TestStoredCopyOfAbsencesIsNoPromise(t *testing.T) {
	inCluster(t, func(t *testing.T, w *world) {
		four(w)
		w.editStores(func(s *wire.SavedState) {
			s.Promises = map[peer.Name]wire.Proposal{name(1): {Epochs: 1, Peers: []peer.Name{name(4)}}}
		})

		two := w.start(2, reclaiming)
		w.pass(time.Second)
		require.Empty(t, two.GossipedPromises())
	})
}
