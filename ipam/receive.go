package ipam

import (
	"errors"
	"fmt"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// receiver is the [gossip.Receiver] of an Allocator. An error concerns only the current message,
// and does not stop the allocator.
type receiver struct{ a *Allocator }

var _ gossip.Receiver = receiver{}

// OnUnicast implements [gossip.Receiver] (section 2.7).
func (r receiver) OnUnicast(from peer.Name, msg []byte) error {
	if len(msg) == 0 {
		return fmt.Errorf("ipam: message from %v: empty message", from)
	}
	switch tag, body := msg[0], msg[1:]; tag {
	case wire.TagUpdate:
		s, err := r.a.codec.DecodeState(body)
		if err != nil {
			return err
		}
		_, err = r.a.receive(from, s)
		if s.Ring != nil { // only a unicast is the sender's own state; a relay replaces a broadcast with its own
			_ = r.a.change(func(*core) { r.a.decidePostponed(from) }) // without Run, nothing is postponed
		}
		return err
	case wire.TagRequest, wire.TagDenied:
		want, err := r.a.codec.DecodeRange(body)
		if err != nil {
			return err
		}
		return r.a.change(func(c *core) {
			if tag == wire.TagRequest {
				r.a.requested(from, want)
				return
			}
			c.denied(from, want, r.a.now())
			c.requests.retry(r.a.now())
		})
	}
	return nil // unknown tags are ignored, for newer peers
}

// OnBroadcast implements [gossip.Receiver]. It merges the message. Patches are forwarded as they are.
// For any other message, it waits until the result is stored, and returns our whole state to forward. If
// our store is sick, it forwards the message as it is too.
func (r receiver) OnBroadcast(from peer.Name, msg []byte) (gossip.Data, error) {
	s, err := r.a.codec.DecodeState(msg)
	if err != nil {
		return nil, err
	}
	canWait := r.a.published.Load().classifyLater(s.Patches)
	b, err := r.a.receive(from, s)
	if err != nil {
		return nil, err
	}
	if s.Patches != nil {
		return update{a: r.a, patches: [][]byte{msg}, canWait: canWait}, nil
	}
	if err := r.a.awaitCommit(b); errors.Is(err, ErrStore) {
		return update{a: r.a, patches: [][]byte{msg}}, nil
	} else if err != nil {
		return nil, err
	}
	return update{a: r.a, whole: true}, nil
}

// OnGossip implements [gossip.Receiver]. It forwards nothing, since every peer offers its own state at intervals
// (anti-entropy).
func (r receiver) OnGossip(msg []byte) (gossip.Data, error) {
	s, err := r.a.codec.DecodeState(msg)
	if err != nil {
		return nil, err
	}
	_, err = r.a.receive(0, s)
	return nil, err
}

// OnPeerGone implements [gossip.Receiver].
func (r receiver) OnPeerGone(name peer.Name) {
	r.a.support.forget(name)
	_ = r.a.change(func(c *core) { // without Run there is nothing to drop
		c.forgetPeer(name)
		c.merging.clearFault(name)
		c.overlaps.Gone(name)
		c.spares.checkAt(r.a.now())
		c.takeover.noAnswer(name, r.a.now())
	})
}

// State implements [gossip.Receiver].
func (r receiver) State() gossip.Data { return wholeState{update{a: r.a, whole: true}} }

// change calls f with the core locked. It fails unless Run is running.
func (a *Allocator) change(f func(*core)) error {
	a.mu.Lock()
	if !a.running {
		a.mu.Unlock()
		return ErrNotRunning
	}
	f(a.core)
	a.unlock()
	return nil
}

// receive merges a state, and returns the batch after which the result is published. from is 0 if
// the sender is unknown.
func (a *Allocator) receive(from peer.Name, s wire.State) (*batch, error) {
	a.support.learn(s.Runs)
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.running && !a.ended && len(a.early) < maxEarly {
		a.early = append(a.early, earlyState{from, s})
		b := newBatch()
		b.finish(ErrNotRunning) // do not forward a broadcast, because our state does not include it yet
		return b, nil
	}
	if !a.running {
		return nil, ErrNotRunning
	}
	for n := range s.Nicknames { // other peers may still report a host's previous nickname
		if m, ok := a.bus.Member(n); ok && m.Nickname != "" {
			s.Nicknames[n] = m.Nickname
		}
	}
	err := a.core.receive(from, s, a.now())
	if a.core.merger.Waiting() {
		chans.Wake(a.commitWake) // sets the timer for the choice
	}
	return a.pending(), err
}

// maxEarly limits the states that are buffered until Run is called. The bus may be running already,
// and neighbours would not send their states again for a whole gossip interval.
const maxEarly = 16

// earlyState is a state that has arrived before Run.
type earlyState struct {
	from  peer.Name // 0 if not known
	state wire.State
}

// receiveEarly merges the states that have arrived before Run. The caller holds mu.
func (a *Allocator) receiveEarly() {
	for _, e := range a.early {
		_ = a.core.receive(e.from, e.state, a.now()) // Status has the error
	}
	a.early = nil
}
