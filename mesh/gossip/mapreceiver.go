package gossip

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/base/lifecycle"
	"github.com/overweave/overweave/mesh/gossip/internal/replica"
	"github.com/overweave/overweave/mesh/peer"
)

// mapReceiver has the methods for the bus, so that they are not public methods of Map.
type mapReceiver struct{ m *Map }

// handle decodes a message and calls f with the Map locked.
func (r mapReceiver) handle(b []byte, f func(*replica.Message)) error {
	defer r.m.sendWithoutRun()
	r.m.mu.Lock()
	defer r.m.mu.Unlock()
	msg, err := r.m.replica.Decode(b)
	if err != nil {
		r.m.repair.counters.Malformed++
		return fmt.Errorf("gossip: map %s: %w", r.m.config.Channel, err)
	}
	r.m.replica.Expire(time.Now())
	f(msg)
	return nil
}

func (r mapReceiver) OnUnicast(from peer.Name, b []byte) error {
	m := r.m
	return r.handle(b, func(msg *replica.Message) {
		switch msg.Type {
		case replica.TypeDigest:
			m.compare(from, msg)
		case replica.TypePull:
			m.confirm(msg)
			m.answer(from, msg)
		case replica.TypeUpdate:
			m.repair.counters.PulledBytes += uint64(len(b))
			m.mergePage(from, msg)
		}
	})
}

func (r mapReceiver) OnBroadcast(_ peer.Name, b []byte) (forward Data, err error) {
	m := r.m
	err = r.handle(b, func(msg *replica.Message) {
		if msg.Type != replica.TypeUpdate {
			return
		}
		urgency := m.urgencyOf(msg.Sections...)
		m.replica.Merge(msg.Sections, time.Now())
		chans.Wake(m.wake)
		var spans []replica.Span
		for _, s := range msg.Sections {
			spans = addSpan(spans, s.Span())
			m.repair.announce = m.repair.announce || !m.replica.Complete(s.Writer)
		}
		forward = mapUpdate{m: m, spans: spans, urgency: urgency}
	})
	return forward, err
}

func (r mapReceiver) OnGossip(b []byte) (Data, error) {
	m := r.m
	m.finishSync() // the sender may be waiting for a peer that is not fresh

	var notRun error
	err := r.handle(b, func(msg *replica.Message) {
		notRun = m.checkRun()
		if msg.Type != replica.TypeDigest || msg.From == m.config.Bus.Self().Name {
			return
		}
		// The response makes the sender pull from us as well, or tells a fresh sender that it has caught up.
		differs := m.compare(msg.From, msg)
		if differs || (msg.Fresh && m.first.settled()) {
			m.send(msg.From, m.digestMessage())
		}
	})
	return nil, cmp.Or(err, notRun)
}

// checkRun returns an error, for the bus to log, if Run is overdue. The caller holds mu.
func (m *Map) checkRun() error {
	err, r := m.run.Check(), &m.repair
	if r.firstDigest.IsZero() {
		r.firstDigest = time.Now()
	}
	if err == nil || time.Since(r.firstDigest) < lifecycle.Grace {
		return nil
	}
	return fmt.Errorf("gossip: map %s: %w", m.config.Channel, err)
}

// OnPeerJoined announces the digest, because the digest that the bus sends over a new connection can
// arrive before there is a route for the response.
func (r mapReceiver) OnPeerJoined(peer.Name) {
	r.m.mu.Lock()
	defer r.m.mu.Unlock()
	r.m.repair.announce = true
	if r.m.replica.Holding() && !r.m.repair.fetching() { // local writes should not wait for the next tick
		r.m.sender.Gossip(mapDigest(r))
	}
}

func (r mapReceiver) OnPeerGone(name peer.Name) {
	r.m.mu.Lock()
	defer r.m.mu.Unlock()
	r.m.replica.PeerGone(name, time.Now())
	r.m.repair.sources = slices.DeleteFunc(r.m.repair.sources, func(s source) bool { return s.name == name })
}

// State returns the digest. If Run has not been called, it also does the periodic work of Run.
func (r mapReceiver) State() Data {
	r.m.finishSync()
	if r.m.run.Check() != nil {
		r.m.tick()
		r.m.sendWithoutRun()
	}
	return mapState{mapDigest(r)}
}
