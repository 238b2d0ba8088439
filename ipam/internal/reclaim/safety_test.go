package reclaim

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

// observe lets some time pass.
func (in *Input) observe(d time.Duration) {
	for end := in.Now.Add(d); in.Now.Before(end); {
		in.Now = in.Now.Add(5 * time.Second)
		in.Liveness.Observe(in.View, true, in.Now)
	}
}

func promiseTo(proposer peer.Name, x Proposal) Announcement {
	return Announcement{Promises: map[peer.Name]Proposal{proposer: x}}
}

func TestWhatPreventsProposal(t *testing.T) {
	for name, prevent := range map[string]func(*Input){
		"proposer in doubt": func(in *Input) { in.MayReclaim = false },
		"just returned":     func(in *Input) { in.Members = members{2, 3, 4} },
		"recent message": func(in *Input) {
			in.Liveness.MarkSeen(4)
			in.observe(time.Minute)
		},
		"recent partition": func(in *Input) {
			in.Members = members{}
			in.observe(time.Minute)
			in.Members = members{2, 3}
			in.observe(time.Minute)
		},
	} {
		in := survivor(1)
		prevent(&in)
		require.Empty(t, new(Reclaimer).Tick(in).Ask, name)
	}
}

func TestReturnEndsProposal(t *testing.T) {
	one, in := propose(t)
	in.Liveness.MarkSeen(4)

	require.Nil(t, one.Receive(in, 2, promiseTo(1, one.proposal), true).Agreed)
	require.Equal(t, []peer.Name{4}, one.Tick(in).Withdrawn)
	require.Empty(t, one.Announcement().Peers)
}

func TestPromiseOfEarlierRoundIsNoVote(t *testing.T) {
	one, in := propose(t)
	earlier := one.proposal
	earlier.Round--

	require.Nil(t, one.Receive(in, 2, promiseTo(1, earlier), true).Agreed)
}

func TestDelayedMessageKeepsPromise(t *testing.T) {
	three, in := new(Reclaimer), survivor(3)
	three.Receive(in, 1, Announcement{Proposal: Proposal{Round: 7, Epochs: 1, Peers: []peer.Name{4}}}, true)

	three.Receive(in, 1, Announcement{Proposal: Proposal{Round: 6}}, true)
	require.True(t, three.Announcement().Includes(4))
}

func TestPeerInDoubtPromisesNothing(t *testing.T) {
	three, in := new(Reclaimer), survivor(3)
	in.MayReclaim = false

	three.Receive(in, 1, Announcement{Proposal: Proposal{Round: 7, Epochs: 1, Peers: []peer.Name{4}}}, true)
	require.Empty(t, three.Announcement().Promises)
}

// The first proposer may have committed, so the second must reclaim it too, and in a later epoch.
func TestOnlyOverridingProposalBreaksPromise(t *testing.T) {
	r := new(Reclaimer)
	r.Restore(0, map[peer.Name]Proposal{2: {Epochs: 1, Peers: []peer.Name{4}}})

	require.True(t, r.blockedByPromise(1, Proposal{Epochs: 2, Peers: []peer.Name{4}}))
	require.True(t, r.blockedByPromise(1, Proposal{Epochs: 1, Peers: []peer.Name{2, 4}}))

	r.propose([]peer.Name{2, 4}, new(survivor(1)), new(Effects))
	require.EqualValues(t, 2, r.proposal.Epochs)
	require.False(t, r.blockedByPromise(1, r.proposal))
}
