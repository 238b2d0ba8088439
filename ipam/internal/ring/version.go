package ring

import (
	"math"
	"slices"

	"github.com/overweave/overweave/mesh/peer"
)

// TakeoverStep is added to the version of a token that is taken from its owner, so that the
// takeover wins against the owner's last changes even if we have not received them.
const TakeoverStep = 100

// DisputeStep is added to the version of a dead peer's token to win a dispute with that peer.
const DisputeStep = 1 << 16

// epochBits is the number of low bits of a version that count ordinary changes. The remaining high
// bits are the epoch.
//
// Reclaiming a token moves it to a later epoch. Its version then exceeds any version that the old
// owner may have reached while it was unreachable. The old owner may also have divided the range by
// inserting tokens. A new token inherits the epoch of the range that it divides, so a token with an
// older epoch than the surrounding range must be such a leftover. It is called stale, and merges
// drop it.
//
// Weave Net 2.8 has no epochs, and increments a version for every address that it allocates or
// frees. At two changes a second, it overflows into the next epoch after a little more than a year.
// See [Ring.NearVersionLimit].
const epochBits = 26

// MaxEpoch is the last epoch; the first is 0.
const MaxEpoch = math.MaxUint32 >> epochBits

// A range that is reclaimed every day would use up its epochs in two months. The later epochs are
// therefore divided into laps, which work like small epochs: a new token inherits the lap of the range
// that it divides, and a token with an older lap than the surrounding range is stale. A reclaim takes
// two laps, so a range can be reclaimed about 98,000 times.
//
// The first quarter of an epoch has no laps. A stored ring can have tokens there, because releases before 0.7
// started each new token at the first version of its epoch. Only a later epoch makes such a token stale.
const (
	firstLapEpoch = 32
	firstLap      = 1 << (epochBits - 2) // the offset of the first lap in its epoch
	lapSize       = 1 << 13

	// An owner that nobody hears must stay below the version to which its token may be reclaimed. Reports of
	// free addresses are the only frequent changes, so they stop at reportLimit, which leaves the rest of
	// the lap to grants. An owner that is heard moves on to the next lap at renewLimit.
	renewLimit  = lapSize / 2
	reportLimit = lapSize * 3 / 4
)

// epoch returns the epoch of a version.
func epoch(version uint32) uint32 { return version >> epochBits }

// inLap reports whether a version lies in a lap.
func inLap(version uint32) bool {
	return epoch(version) >= firstLapEpoch && version%(1<<epochBits) >= firstLap
}

// usedOfLap returns the offset of a version in its lap, or 0 if it lies in no lap.
func usedOfLap(version uint32) uint32 {
	if !inLap(version) {
		return 0
	}
	return version % lapSize
}

// period returns the first version of the lap that contains version. Outside the laps, it returns the
// first version of the epoch.
func period(version uint32) uint32 {
	if inLap(version) {
		return version - version%lapSize
	}
	return epoch(version) << epochBits
}

// firstOf returns the initial version for a new token that divides the range of t.
func firstOf(t Token) uint32 {
	if epoch(t.Version) >= firstLapEpoch && !inLap(t.Version) {
		return period(t.Version) + firstLap
	}
	return period(t.Version)
}

// stale reports whether t is a leftover from before a reclaim. t lies in the range of the token around,
// in a ring that lacks t.
func stale(t, around Token) bool {
	if inLap(t.Version) {
		return period(around.Version) > period(t.Version)
	}
	return epoch(around.Version) > epoch(t.Version)
}

// Later returns the first version of the epoch that is n epochs after the given version. It returns
// the version unchanged if fewer than n epochs are left.
func Later(version uint32, n uint64) uint32 {
	if left := uint64(MaxEpoch - epoch(version)); n > left {
		return version
	}
	return (epoch(version) + uint32(n)) << epochBits
}

// LaterLap is like [Later], but advances by 2n laps in the epochs that have laps. One lap is skipped,
// because the old owner may have entered it unnoticed.
func LaterLap(version uint32, n uint64) uint32 {
	if epoch(version) < firstLapEpoch {
		return Later(version, n)
	}
	first := firstOf(Token{Version: version})
	if left := uint64(math.MaxUint32-first) / (2 * lapSize); n > left {
		return version
	}
	return first + uint32(n)*2*lapSize
}

// Reclaimed reports whether the token's range has ever been reclaimed, which means that its epoch
// is not 0.
func (t Token) Reclaimed() bool { return epoch(t.Version) > 0 }

// Generation returns a number that changes with each reclaim of the token's range, usually by 1 or 2. The
// parts of a divided range inherit it.
func (t Token) Generation() uint32 {
	return epoch(t.Version) + firstOf(t)%(1<<epochBits)/lapSize
}

// NearVersionLimit returns the first token that has used half of the versions of an epoch without laps. If
// its owner does not know about epochs and uses up the other half, the token enters the next epoch
// without a reclaim. Peers that do know about epochs then drop that owner's later grants as stale.
func (r *Ring) NearVersionLimit() (t Token, ok bool) {
	i := slices.IndexFunc(r.Tokens, func(t Token) bool {
		return epoch(t.Version) < firstLapEpoch && t.Version<<(32-epochBits)>>31 == 1
	})
	if i < 0 {
		return Token{}, false
	}
	return r.Tokens[i], true
}

// CanReclaim reports whether p has a token that has not run out of versions for [Ring.Reclaim].
func (r *Ring) CanReclaim(p peer.Name) bool {
	return slices.ContainsFunc(r.Tokens, func(t Token) bool { return t.Peer == p && LaterLap(t.Version, 1) > t.Version })
}

// Renew returns a ring in which the tokens of me that have used half of their lap are in the next lap, so
// that [Ring.Report] can go on changing them. The caller must be in contact with the peers that could
// reclaim its ranges. If nothing changes, Renew returns r itself.
func (r *Ring) Renew(me peer.Name) *Ring {
	out := r
	for i, t := range r.Tokens {
		next := period(t.Version) + lapSize // the sum overflows in the very last lap
		if t.Peer != me || usedOfLap(t.Version) < renewLimit || next < t.Version {
			continue
		}

		if out == r {
			out = r.with(slices.Clone(r.Tokens))
		}
		out.Tokens[i].Version = next
	}
	return out
}
