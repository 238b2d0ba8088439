package gossip

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/gossip/internal/replica"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// repairInterval limits how often a Map gossips its digest in addition to the bus's anti-entropy.
	// It is also how soon the restart of a peer is noticed, for which the bus has no callback.
	repairInterval = time.Second
	// pullTimeout allows for one page at 700 kbit/s. A later response is still merged.
	pullTimeout = 3 * time.Second
	// minPatience is added to four response times before a Map prefers another peer to a peer that has
	// stopped responding. Otherwise a departed peer would block pulls for longer than Leave waits.
	minPatience = 250 * time.Millisecond
	// pullAttempts is how often a peer is asked before the Map waits for that peer's next digest.
	pullAttempts = 3
	// maxSources and maxOutbox bound the peers waiting to be pulled from, and the unsent unicasts.
	// Anything beyond is dropped, and repeated in the next round of anti-entropy.
	maxSources = 16
	maxOutbox  = 64
	// holdTicks is for how many repair intervals a new Map holds its writes after another peer has
	// appeared. That peer may not have joined the channel, or the first synchronization may take long.
	holdTicks = 3
	// broadcastPages bounds one broadcast. Peers pull the rest of a larger burst at their own pace.
	broadcastPages = 8
	// expiryKeys paces the digests that report expired values: they are one repair interval further apart for
	// each multiple of this many keys. A digest can cause a pull, whose cost grows with the size of the map.
	expiryKeys = 10_000
)

// repair is the state of a Map's anti-entropy, which docs/protocol/gossip-map.md specifies. A Map
// pulls from one peer at a time, so that it does not fetch the same writes from several peers.
type repair struct {
	announce bool          // gossip the digest at the next tick
	sources  []source      // peers whose digests differed from ours, oldest first
	current  source        // the peer that is being pulled from
	instance peer.UID      // of that peer when the pull was sent; zero if it was not a member
	deadline time.Time     // for the response; zero if no pull is outstanding
	started  time.Time     // when the last pull was sent
	took     time.Duration // how long the last pull was outstanding
	held     int           // ticks for which writes were held; see holdTicks
	counters MapStatus

	headStart   headStart
	firstDigest time.Time // when the bus first delivered gossip

	expired    uint64 // Replica.Expired at the last digest that reported expired values
	quietTicks int    // since that digest
}

type source struct {
	name     peer.Name
	digest   replica.Digest
	attempts int
	fresh    bool // the peer had not finished its own first synchronization
	brief    bool // the previous page had new content and was not the last
}

type unicast struct {
	to  peer.Name
	msg []byte
}

// send queues a unicast, because Sender.Unicast may block.
func (m *Map) send(to peer.Name, msg *replica.Message) {
	select {
	case m.outbox <- unicast{to, msg.Encode()}:
	default:
	}
}

func (m *Map) sendUnicasts(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case u := <-m.outbox:
			m.transmit(ctx, u)
		}
	}
}

func (m *Map) transmit(ctx context.Context, u unicast) {
	ctx, cancel := context.WithTimeout(ctx, pullTimeout)
	defer cancel()
	_ = m.sender.Unicast(ctx, u.to, u.msg) // the peer that pulls times out and retries
}

// sendWithoutRun sends the queued unicasts from the caller's goroutine if Run has not been called.
func (m *Map) sendWithoutRun() {
	for m.run.Check() != nil {
		select {
		case u := <-m.outbox:
			m.transmit(context.Background(), u)
		default:
			return
		}
	}
}

func (m *Map) tick() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.replica.DropAbsent(time.Now())
	m.replica.FreeBuffers()
	r := &m.repair
	if m.replica.Holding() && len(m.config.Bus.Members()) > 1 {
		r.held++
		if r.held >= holdTicks {
			m.release()
		}
	}
	m.checkPull()
	// A TTL travels as the remaining time, so a peer that received a value late would keep it too long. The
	// digest shows that peer that the value has expired.
	r.quietTicks++
	if m.replica.Expired() != r.expired && r.quietTicks > m.replica.Len()/expiryKeys {
		r.announce, r.expired, r.quietTicks = true, m.replica.Expired(), 0
	}
	if r.announce && !r.fetching() {
		r.announce = false
		m.sender.Gossip(mapDigest{m})
	}
}

// checkPull gives up an outstanding pull that has timed out, or whose peer has joined, restarted or left since it
// was sent. The caller holds mu.
func (m *Map) checkPull() {
	r := &m.repair
	if !r.pulling() {
		return
	}
	member, isMember := m.config.Bus.Member(r.current.name)
	replaced := member.UID != r.instance
	if !replaced && time.Now().Before(r.deadline) {
		return
	}

	r.deadline = time.Time{}
	r.counters.Timeouts++
	r.current.attempts++
	if hasLeft := replaced && !isMember; !hasLeft && r.current.attempts < pullAttempts {
		r.enqueue(r.current)
	}

	// The other sources may have been dropped in favour of this peer. They respond to a digest with their own.
	r.announce = true
	m.pullNext()
}

// pulling reports whether a pull is outstanding.
func (r *repair) pulling() bool { return !r.deadline.IsZero() }

// fetching reports whether a pull of many pages is under way. The digest is not worth gossiping until
// it ends, because the neighbours would summarize their whole maps in vain.
func (r *repair) fetching() bool { return r.pulling() && r.current.brief }

// enqueue adds a peer to pull from, unless that peer is waiting already.
func (r *repair) enqueue(s source) {
	if len(r.sources) < maxSources && !slices.ContainsFunc(r.sources, func(have source) bool { return have.name == s.name }) {
		r.sources = append(r.sources, s)
	}
}

// release publishes the writes that were made before the first synchronization. The caller holds mu.
func (m *Map) release() {
	if spans := m.replica.Release(); len(spans) > 0 {
		m.repair.headStart.released(time.Now())
		m.sender.Broadcast(mapUpdate{m: m, spans: spans})
		m.sender.Gossip(mapDigest{m}) // peers whose pulls were cut short have to pull again
	}
}

// caughtUp records that the map has everything that s had. The caller holds mu.
func (m *Map) caughtUp(s source) {
	m.first.merged(s.name, s.fresh)
	m.release()
}

// pullNext starts a pull unless one is outstanding. A leaving peer does not pull, because other peers
// would take a pull as confirmation that their writes are safe. The caller holds mu.
func (m *Map) pullNext() {
	r := &m.repair
	for !m.leaving && !r.pulling() && len(r.sources) > 0 {
		r.current, r.sources = r.sources[0], r.sources[1:]
		if pull := m.replica.Pull(&r.current.digest, rand.Uint64(), r.current.brief); pull == nil {
			m.caughtUp(r.current)
		} else {
			member, _ := m.config.Bus.Member(r.current.name)
			r.instance = member.UID
			r.started, r.deadline = time.Now(), time.Now().Add(pullTimeout)
			r.counters.Pulls++
			m.send(r.current.name, pull)
		}
	}
	m.replica.SetFetching(r.fetching())
}

// compare schedules a pull if a peer's digest differs from ours, and reports whether it does. The
// caller holds mu.
func (m *Map) compare(from peer.Name, msg *replica.Message) bool {
	r := &m.repair
	r.sources = slices.DeleteFunc(r.sources, func(s source) bool { return s.name == from })
	s := source{name: from, digest: msg.Digest, fresh: msg.Fresh}
	if s.digest == m.replica.Digest() {
		m.caughtUp(s)
		return false
	}
	if r.pulling() && from != r.current.name && time.Since(r.started) > minPatience+4*r.took {
		r.deadline, r.took = time.Time{}, time.Since(r.started)
		r.counters.Timeouts++
		r.sources = nil // their digests are as old as the pull
	}
	r.enqueue(s)
	m.pullNext()
	return true
}

// answer responds to a pull. The caller holds mu.
func (m *Map) answer(from peer.Name, pull *replica.Message) {
	now := time.Now()
	switch {
	case m.repair.headStart.lasts(now) && !m.leaving:
		// As with held writes, the peer pulls again after the next digest if it still lacks anything.
		m.send(from, &replica.Message{Type: replica.TypeUpdate, More: true})
		m.repair.announce = true
	case len(m.outbox) < maxOutbox:
		m.send(from, m.replica.Answer(pull, now, rand.Uint64()))
	}
}

// mergePage merges the response to a pull and requests the next page. The caller holds mu.
func (m *Map) mergePage(from peer.Name, page *replica.Message) {
	r := &m.repair
	expected := r.pulling() && from == r.current.name

	// The first page belongs to the batch too, because the index is built fastest when it starts empty.
	if expected && page.More {
		m.replica.SetFetching(true)
	}

	progress, skipped := m.replica.Merge(page.Sections, time.Now())
	chans.Wake(m.wake)
	r.announce = r.announce || progress // our neighbours probably lack the same writes
	if !expected {
		return
	}

	r.deadline, r.took = time.Time{}, time.Since(r.started)
	switch {
	case page.More && (progress || r.current.brief):
		r.current.attempts, r.current.brief = 0, progress
		r.sources = slices.Insert(r.sources, 0, r.current)
	case skipped: // the other peer knows more members; OnPeerJoined will start another pull
	case page.More: // the other peer is holding its writes, and may be waiting for ours
		m.release()
	default:
		m.replica.SetFetching(false)
		m.caughtUp(r.current)
	}
	m.pullNext()
}

// digestMessage returns the local digest. The caller holds mu.
func (m *Map) digestMessage() *replica.Message {
	digest := m.replica.Digest()
	if len(m.flushes) > 0 {
		digest = digest.Flushing()
	}
	// Peers that only relay the channel drop gossip that they have seen before, hence the nonce.
	return &replica.Message{Type: replica.TypeDigest, From: m.config.Bus.Self().Name, Nonce: rand.Uint64(), Digest: digest, Fresh: m.first.fresh()}
}
