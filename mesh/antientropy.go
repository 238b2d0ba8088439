package mesh

import (
	"bytes"
	"maps"
	"time"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/internal/sendq"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// pullTimeout is how long a channel waits for a complete state before it asks the next neighbour too.
// It allows for 30,000 DNS records at 15 Mbit/s.
const pullTimeout = 2 * time.Second

// A reconciler runs the anti-entropy of one channel, and belongs to that channel's goroutine.
//
// A state without a digest is sent whole. Otherwise the sender offers a hash of its digest, a neighbour
// whose digest differs pulls with that digest, and the sender responds with the difference. Section 14.5
// of docs/protocol/weavenet-mesh.md specifies the messages.
type reconciler struct {
	channel *channel
	offers  byNeighbour // the hashes that have not been compared yet

	// A new peer gets an offer from each of its neighbours, but needs only one copy of the state. Offers
	// therefore wait while a complete state is on its way.
	awaited peer.Name
	timeout <-chan time.Time // nil if no state is awaited
}

// byNeighbour holds the latest message of one kind from each neighbour. The zero value is empty.
type byNeighbour map[*neighbour][]byte

func (m *byNeighbour) put(n *neighbour, value []byte) {
	if *m == nil {
		*m = byNeighbour{}
	}
	(*m)[n] = value
}

func (r *reconciler) stopWaiting() { r.awaited, r.timeout = 0, nil }

// process does the work in a backlog that involves the receiver's state.
func (r *reconciler) process(b backlog) {
	maps.Copy(r.offers, b.offers)
	needsDigest := len(b.stateTo) > 0 || len(r.offers) > 0 && r.timeout == nil
	if !needsDigest && len(b.pulls) == 0 {
		return
	}
	c := r.channel
	state := c.call("state", func() (gossip.Data, error) { return c.receiver.State(), nil })
	var digest []byte
	if needsDigest {
		digest = r.digestOf(state)
	}
	hash, whole := wire.DigestHash(digest), &sendq.Item{Data: state}
	for n, theirs := range r.offers {
		if r.timeout != nil {
			break
		}
		delete(r.offers, n)
		if !bytes.Equal(theirs, hash) && r.send(n, wire.DeltaPull, digest) && len(digest) == 0 {
			r.awaited, r.timeout = n.name(), time.After(pullTimeout)
		}
	}
	if state == nil {
		return
	}
	leaving := b.processed != nil // there is no time for a pull
	for _, n := range b.stateTo {
		if len(digest) == 0 || !n.exchangesDigests() || leaving || !r.send(n, wire.DeltaOffer, hash) {
			n.lanes[c.index].Push(0, whole)
		}
	}
	for n, theirs := range b.pulls {
		if d, ok := state.(gossip.DigestData); !ok || len(theirs) == 0 {
			n.lanes[c.index].Push(0, whole)
		} else if diff := c.call("diff", func() (gossip.Data, error) { return d.Diff(theirs) }); diff != nil {
			n.lanes[c.index].Push(0, &sendq.Item{Data: diff})
		}
	}
}

// digestOf returns the digest of a state, or nil if it has no usable digest.
func (r *reconciler) digestOf(state gossip.Data) (digest []byte) {
	if d, ok := state.(gossip.DigestData); ok {
		r.channel.call("state", func() (gossip.Data, error) { digest = d.Digest(); return nil, nil })
	}
	if len(digest) > gossip.MaxDigest {
		return nil
	}
	return digest
}

// send reports whether an offer or a pull was queued.
func (r *reconciler) send(n *neighbour, kind byte, value []byte) bool {
	msg := wire.ChannelMessage(kind, r.channel.name, value)
	if n.Out.Send(msg) != nil {
		return false
	}
	r.channel.counters.CountSent(len(msg))
	return true
}

// dispatchDigest queues an offer or a pull for its channel.
func (d *dispatcher) dispatchDigest(n *neighbour, kind byte, body []byte) error {
	name, value, err := wire.ParseChannelMessage(body, gossip.MaxDigest)
	if err != nil {
		return err
	}
	c := d.channels.named(name)
	if c == nil {
		if kind == wire.DeltaOffer { // the peers behind this peer depend on the state being relayed
			_ = n.Out.Send(wire.ChannelMessage(wire.DeltaPull, string(name), nil)) // Out counts drops
		}
		return nil
	}
	c.counters.CountReceived(len(value))
	value = bytes.Clone(value) // the read buffer will be reused
	c.inbox.update(func(b *backlog) {
		if kind == wire.DeltaOffer {
			b.offers.put(n, value)
		} else {
			b.pulls.put(n, value)
		}
	})
	return nil
}
