package paxos_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/internal/paxos"
)

func TestClaimsThatAreIgnored(t *testing.T) {
	me, other := paxos.Voter{Name: 1, UID: 1}, paxos.Voter{Name: 2, UID: 2}
	e := paxos.New(me)

	require.False(t, e.Learn(paxos.Claims{me: {Promise: paxos.ID{Round: 1, Proposer: other}}}), "only we make our claim")
	require.False(t, e.Learn(paxos.Claims{other: {Promise: paxos.ID{Round: paxos.MaxRound + 1}}}), "the next round could overflow")
	require.Empty(t, e.Claims())
}
