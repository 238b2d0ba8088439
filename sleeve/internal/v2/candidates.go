package v2

import (
	"math"
	"net/netip"
	"slices"
)

const (
	maxUplinks = 4 // addresses that a peer announces or tries as a source
	maxLearned = 3 // most recent source addresses of the peer's pings

	// candidatesPerRound limits the probes to untested candidates that accompany one probe of the
	// current path.
	candidatesPerRound = 3
	// answersToMove is how many answers a candidate needs. A single answer could merely have overtaken
	// the answer on the current path when a partition heals.
	answersToMove = 2

	// The top byte of a ping's sequence number tells which path it tests, since the answer repeats it.
	tagShift   = 56
	tagCurrent = 0
	tagHome    = 255 // the tags in between are indexes into candidates.list, plus one
)

// endpoints identify a path across the underlay.
type endpoints struct {
	local  netip.Addr // zero: the routing table selects the source address
	remote netip.AddrPort
	socket uint32 // zero for the overlay's socket; otherwise the ID of a session's spare socket
}

// relayed is the path of a session that leads through other peers.
var relayed = endpoints{socket: math.MaxUint32}

func (e endpoints) valid() bool { return e.remote.IsValid() || e == relayed }

// candidate is a path that may replace the current path.
type candidate struct {
	endpoints
	answers int
}

// candidates holds the paths of a link and tests them while the current path is silent (section 5.2).
type candidates struct {
	current endpoints // carries the frames; remote is zero while unknown
	home    endpoints // the path on which the link was established

	uplinks   []netip.Addr     // further addresses of this host
	announced []netip.AddrPort // further addresses of the peer, from its hello
	learned   []netip.AddrPort // where its pings have come from, newest first

	list   []candidate // under test; nil while the current path answers
	since  uint64      // answers to earlier pings refer to an earlier list
	cursor int

	homeAsked   bool // a probe of the home path is unanswered
	homeAnswers int  // in a row
}

// learn records the source address of a ping. A peer that has roamed, or whose NAT mapping has
// changed, is found this way.
func (c *candidates) learn(from netip.AddrPort) {
	if from == c.home.remote || slices.Contains(c.announced, from) || slices.Contains(c.learned, from) {
		return
	}
	c.learned = append([]netip.AddrPort{from}, c.learned[:min(len(c.learned), maxLearned-1)]...)
	c.list = nil
}

// setUplinks replaces the addresses of this host.
func (c *candidates) setUplinks(uplinks []netip.Addr) {
	if !slices.Equal(uplinks, c.uplinks) {
		c.uplinks, c.list = uplinks, nil
	}
}

// pairs returns every combination of a local and a remote address except the current path.
func (c *candidates) pairs() (list []candidate) {
	for _, local := range slices.Concat([]netip.Addr{c.home.local, {}}, c.uplinks) {
		for _, remote := range slices.Concat([]netip.AddrPort{c.home.remote}, c.learned, c.announced) {
			pair := candidate{endpoints: endpoints{local: local, remote: remote}}
			sameFamily := !local.IsValid() || local.Is4() == remote.Addr().Is4()
			if sameFamily && pair.endpoints != c.current && !slices.Contains(list, pair) {
				list = append(list, pair)
			}
		}
	}
	return list
}

// round calls probe for the candidates that have answered, and for the next few that have not. seq is
// the sequence number of the round.
func (c *candidates) round(seq uint64, probe func(taggedSeq uint64, path endpoints)) {
	if c.list == nil {
		c.list, c.since, c.cursor = c.pairs(), seq, 0
	}
	for i, candidate := range c.list {
		if turn := (i - c.cursor + len(c.list)) % len(c.list); turn < candidatesPerRound || candidate.answers > 0 {
			probe(uint64(i+1)<<tagShift|seq, candidate.endpoints)
		}
	}
	c.cursor = (c.cursor + candidatesPerRound) % max(len(c.list), 1)
}

// askHome reports whether the link is away from its home path, which then has to be probed. The home
// path is preferred, because a backup uplink is often slower or metered.
func (c *candidates) askHome() bool {
	if c.homeAsked {
		c.homeAnswers = 0
	}
	c.homeAsked = c.current != c.home
	return c.homeAsked
}

// answered records an answer on the path with the given tag.
func (c *candidates) answered(tag int, seq uint64) {
	switch {
	case tag == tagCurrent:
		c.list = nil
	case tag == tagHome && c.homeAsked:
		c.homeAsked = false
		c.homeAnswers++
	case tag <= len(c.list) && seq >= c.since:
		c.list[tag-1].answers++
	}
}

// move switches to a better path, and reports whether there was one. silent tells whether the current
// path has left a whole burst of probes unanswered.
func (c *candidates) move(silent bool) bool {
	i := slices.IndexFunc(c.list, func(c candidate) bool { return c.answers >= answersToMove })
	switch {
	case c.homeAnswers >= answersToMove:
		c.current = c.home
	case silent && i >= 0:
		c.current = c.list[i].endpoints
	default:
		return false
	}
	c.list, c.homeAsked, c.homeAnswers = nil, false, 0
	return true
}
