package v2

import (
	"slices"
	"time"
)

const (
	maxTrials = 2 + maxAddrs + 2*maxLearned

	// A direct path has to carry datagrams of minDirectSize, as QUIC requires too. Otherwise it could
	// answer every probe and still drop the frames.
	minDirectSize = 1200
	// usualSize is the length of a datagram with a full frame at the default overlay MTU.
	usualSize = 1376 + 14 + frameOverhead + tagLen

	// relayPenalty is added to the round-trip time of the relay, because relaying costs a third host
	// bandwidth and CPU time.
	relayPenalty = 20 * time.Millisecond
	// A link leaves a working direct path only for a path that is a quarter and minGain faster.
	minGain = 2 * time.Millisecond

	// The sequence number of a trial's ping is tagTrial, 48 random bits and an 8-bit counter. A peer
	// cannot guess it, and so cannot direct frames at a third party by forging the answers.
	tagTrial = 254
	// untracked is the sequence number of pings whose answers do not matter.
	untracked = tagTrial << tagShift
)

// A trial measures one candidate path of a session.
type trial struct {
	candidate
	nonce     uint64
	probes    uint8
	sent      [8]time.Time // of the latest probes; zero once answered
	triggered bool         // a ping from the peer has caused a probe in this round

	rtt         time.Duration // the lowest
	size        int           // the longest datagram that was acknowledged
	longAnswers int           // answered probes of at least minDirectSize
}

// usable reports whether the path is known to carry frames.
func (t *trial) usable() bool {
	if t.endpoints == relayed {
		return t.answers > answersToMove
	}
	return t.longAnswers >= answersToMove
}

func (t *trial) cost() time.Duration {
	if t.endpoints == relayed {
		return t.rtt + relayPenalty
	}
	return t.rtt
}

func (s *search) trial(path endpoints) *trial {
	if i := slices.IndexFunc(s.trials, func(t trial) bool { return t.endpoints == path }); i >= 0 {
		return &s.trials[i]
	}
	return nil
}

// addTrial returns the trial of a path, which it adds if necessary. It returns nil if there is no room.
func (s *search) addTrial(path endpoints) *trial {
	if s.trial(path) == nil && len(s.trials) < maxTrials {
		s.trials = append(s.trials, trial{candidate: candidate{endpoints: path}, nonce: s.rand.Uint64()>>16 | 1})
	}
	return s.trial(path)
}

// probe pings a candidate. Only a path that has answered gets long pings, or pings beyond the host's
// rate limit.
func (m *machine) probe(now time.Time, t *trial) {
	t.probes++
	t.sent[int(t.probes)%len(t.sent)] = now
	ping := action{kind: sendPing, seq: tagTrial<<tagShift | t.nonce<<8 | uint64(t.probes), path: t.endpoints}
	switch {
	case t.endpoints == relayed || t.usable():
	case t.answers == 0:
		ping.kind = sendProbe
	default:
		for _, size := range slices.Compact([]int{max(m.path.size, usualSize), usualSize, minDirectSize}) {
			ping.size = size
			m.do(ping)
		}
		return
	}
	m.do(ping)
}

// trialAnswered handles the answer to a probe that was size bytes long.
func (m *machine) trialAnswered(now time.Time, seq uint64, size int) {
	s := m.search
	i := slices.IndexFunc(s.trials, func(t trial) bool { return t.nonce == seq>>8 })
	if i < 0 || s.roundAt.IsZero() {
		return
	}
	t := &s.trials[i]
	t.size = max(t.size, min(size, max(m.path.size, usualSize)))
	sent := &t.sent[int(uint8(seq))%len(t.sent)]
	if sent.IsZero() {
		return
	}
	if rtt := now.Sub(*sent); t.answers == 0 || rtt < t.rtt {
		t.rtt = rtt
	}
	*sent = time.Time{}
	t.answers++
	if size >= minDirectSize {
		t.longAnswers++
	}
	if t.endpoints != relayed && !t.usable() && (t.answers == 1 || size >= minDirectSize) {
		m.probe(now, t)
	}
	if m.paths.current == relayed { // a direct path is left only when all rounds are in
		m.choosePath(now)
	}
}

// choosePath moves the link to the usable path with the lowest latency, if the gain is worth it.
func (m *machine) choosePath(now time.Time) {
	s := m.search
	var best *trial
	for i := range s.trials {
		if t := &s.trials[i]; t.usable() && (best == nil || t.cost() < best.cost()) {
			best = t
		}
	}
	current := s.trial(m.paths.current)
	if best == nil || current == nil || best == current || now.Before(s.heldUntil) {
		return
	}
	better := current.answers > 0 && best.cost() < current.cost()*3/4-minGain
	if current.endpoints == relayed {
		better = current.answers == 0 || best.cost() < current.cost()
	}
	if better {
		m.usePath(now, best.endpoints, best.size)
	}
}
