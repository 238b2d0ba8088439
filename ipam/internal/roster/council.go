package roster

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// This file chooses the voters. Any choice is safe, so its rules only aim to keep a majority reachable.

const (
	// minSeats provides a deputy for a single voter. The deputy is counted only if that voter leaves.
	minSeats = 2
	// fewVoters is the smallest number of voters that can lose any one of them.
	fewVoters = 3
	// maxSeats lets the council lose two voters at once, and lets three permanent hosts keep the majority.
	maxSeats = 5
	// briefHold covers the pause between two hosts when an operator shuts a cluster down by hand.
	briefHold = time.Minute
)

// planVoters returns the voters of next. It lists the unreachable voters among them as absent.
func (e *Elector) planVoters(in *Input, present func(peer.Name) bool, next *Roster) []peer.Name {
	// A worker that is switched off each night can be senior to the permanent hosts, and must not get their seats.
	voters := e.withRole(in, present, Candidate)
	slices.SortStableFunc(voters, func(p, q peer.Name) int { return trueFirst(e.isProven(in, p), e.isProven(in, q)) })

	// Leaves may all go offline at once, so they get no seat beside a permanent host. They do not yield to a
	// host on probation, which might vanish with the only vote.
	permanent := len(voters) > 0 && e.isProven(in, voters[0])
	eligible := func(p peer.Name) bool { return !permanent || !e.state.Members[p].Leaf }

	voters = voters[:min(len(voters), e.seats(in, voters))]
	voters = e.addSubstitutes(in, func(p peer.Name) bool { return present(p) && eligible(p) }, voters)

	former := e.state.Seated()
	if len(former) < fewVoters {
		return voters
	}

	// With fewer than three voters, one host has all the power. That should not result from a reboot, or
	// from shutting down one host after the other, so unreachable voters keep these seats for a while.
	for _, p := range former {
		if len(voters) >= fewVoters {
			break
		}
		if in.Reachable(p) || e.Role(p) < Substitute || !eligible(p) || slices.Contains(voters, p) {
			continue
		}

		absence := Absence{Peer: p, Term: next.Generation.Number}
		if listed := e.listed(p); listed != nil {
			absence = *listed
		}
		if absence.Age < e.holdTime(in, p, former) {
			voters = append(voters, p)
			next.addAbsence(absence) // planAbsences has listed it only if it owns a range
		}
	}

	return voters
}

// holdTime returns how long the unreachable voter p keeps one of the last three seats. Losing a second
// voter in that time costs the majority, so the time is short if p may be a runner that will not return.
func (e *Elector) holdTime(in *Input, p peer.Name, voters []peer.Name) time.Duration {
	established := e.since(p) <= unixTime(in.Now.Add(-in.Liveness.OwnDelay()))
	if established || p == voters[0] {
		return in.Liveness.Settle()
	}

	return min(in.Liveness.Settle(), briefHold)
}

// seats returns the size of the council. Any candidate may take a seat that was occupied, but only the
// candidates that have completed their probation cause seats to be added.
func (e *Elector) seats(in *Input, candidates []peer.Name) int {
	former := e.state.Seated()

	// If half of the voters have resigned at once, the operator has overridden a lost majority or is
	// dissolving the cluster. Their seats should not go to the next short-lived hosts.
	occupied := len(e.state.Voters)
	if 2*len(former) <= occupied {
		occupied = len(former)
	}

	proven := 0
	for _, p := range candidates {
		if e.isProven(in, p) {
			proven++
		}
	}

	// The last of an even number of voters is not counted. One more seat makes all proven hosts count,
	// and the host that takes it cannot outvote them.
	if proven%2 == 0 {
		proven++
	}

	return min(max(occupied, proven, minSeats), maxSeats)
}

// addSubstitutes fills the vacancies among the first three seats.
func (e *Elector) addSubstitutes(in *Input, present func(peer.Name) bool, voters []peer.Name) []peer.Name {
	seats := min(len(e.state.Seated()), fewVoters)
	if len(voters) == 0 {
		seats = fewVoters
	}

	vacant := seats - len(voters)
	if vacant <= 0 {
		return voters
	}

	substitutes := e.withRole(in, present, Substitute)
	return append(voters, substitutes[:min(vacant, len(substitutes))]...)
}

// withRole returns the present peers that have the given role, by seniority.
func (e *Elector) withRole(in *Input, present func(peer.Name) bool, role Role) []peer.Name {
	var list []peer.Name
	for _, p := range in.Members.Names() {
		if e.Role(p) == role && present(p) {
			list = append(list, p)
		}
	}

	e.sortBySeniority(in, list)
	return list
}

// sortBySeniority puts first the peers that are most likely to stay.
func (e *Elector) sortBySeniority(in *Input, list []peer.Name) {
	slices.SortFunc(list, func(p, q peer.Name) int {
		return cmp.Or(
			trueFirst(e.Role(p) != Substitute, e.Role(q) != Substitute),
			cmp.Compare(e.since(p), e.since(q)),
			trueFirst(isSeed(in, p), isSeed(in, q)),
			cmp.Compare(p, q),
		)
	})
}

// since returns when p has joined, or the largest number if that has not been recorded yet.
func (e *Elector) since(p peer.Name) uint64 {
	return cmp.Or(e.state.Members[p].Since, math.MaxUint64)
}

func isSeed(in *Input, p peer.Name) bool {
	_, found := slices.BinarySearch(in.Ring.Seeds, p)
	return found
}

func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}
