package mesh

import (
	"bytes"
	"maps"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/internal/sendq"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// A channel that has pulled a complete state asks the next neighbour too once fewer than minPullProgress
// bytes have arrived in pullTimeout. That is 260 kbit/s, which is well above a connection's other gossip.
const (
	pullTimeout     = 2 * time.Second
	minPullProgress = 64 << 10
	maxPullTime     = 30 * time.Second // because the bytes may belong to streams
)

// A reconciler runs the anti-entropy of one channel. Apart from offer, it belongs to that channel's goroutine.
//
// A state without a digest is sent whole. Otherwise the sender offers a hash of its digest, a neighbour
// whose digest differs pulls with that digest, and the sender responds with the difference. Section 14.5
// of docs/protocol/weavenet-mesh.md specifies the messages.
type reconciler struct {
	channel *channel
	offers  byNeighbour // the hashes that have not been compared yet
	digests atomic.Bool // the state has a digest, or is about to be fetched from a neighbour that has a digest

	// A new peer gets an offer from each of its neighbours, but needs only one copy of the state. Offers
	// therefore wait while a complete state is on its way.
	awaited  *neighbour
	pulled   time.Time
	received uint64           // bytes from awaited when the timeout began
	timeout  <-chan time.Time // nil if no state is awaited
	lost     <-chan struct{}  // closed when the connection to awaited ends

	catchingUp bool             // no gossip has arrived since catchUp
	refetch    <-chan time.Time // fires when fetchViaRelays is due
}

// byNeighbour holds the latest message of one kind from each neighbour. The zero value is empty.
type byNeighbour map[*neighbour][]byte

func (m *byNeighbour) put(n *neighbour, value []byte) {
	if *m == nil {
		*m = byNeighbour{}
	}
	(*m)[n] = value
}

// offer schedules an offer to a neighbour, and reports whether both ends can compare digests. It replaces
// a large update: a peer that learns much at once has usually just joined, and its neighbours have the data.
func (r *reconciler) offer(n *neighbour) bool {
	if !r.digests.Load() || !n.Delta {
		return false
	}
	r.channel.inbox.update(func(b *backlog) { b.sendState(n) })
	return true
}

func (r *reconciler) await(n *neighbour) {
	_, r.received, _ = n.Stats()
	r.awaited, r.pulled, r.timeout, r.lost = n, time.Now(), time.After(pullTimeout), n.Context().Done()
}

// stopWaiting lets the next offer cause a pull.
func (r *reconciler) stopWaiting() { r.awaited, r.timeout, r.lost = nil, nil, nil }

// catchUp fetches the state of a channel that was joined late. It asks all neighbours that lead to
// subscribers, because any of them may fail to respond.
func (r *reconciler) catchUp() {
	r.catchingUp = true
	r.fetch(r.channel.leadsToSubscribers)

	peers := len(r.channel.view.Load().graph.Entries())
	r.refetch = time.After(subscriptionDelay(peers, len(r.channel.set.all())))
}

// fetchViaRelays completes catchUp. Messages have passed this peer by until its filter had spread, and
// unlike subscribers, relays cannot repeat them.
func (r *reconciler) fetchViaRelays() {
	c := r.channel
	r.fetch(func(n *neighbour) bool {
		filter := c.view.Load().graph.Entry(n.name()).Channels()
		hasJoined := filter != "" && filter.Matches(c.key)
		return !hasJoined && c.leadsToSubscribers(n)
	})
}

// fetch pulls the state from the chosen neighbours.
func (r *reconciler) fetch(chosen func(*neighbour) bool) {
	digest := r.digestOf(r.state())
	for _, n := range r.channel.view.Load().neighbours {
		if n.Delta && chosen(n) {
			r.send(n, wire.DeltaPull, digest)
		}
	}
}

func (r *reconciler) state() gossip.Data {
	state := r.channel.call("state", func() (gossip.Data, error) { return r.channel.receiver.State(), nil })
	if _, ok := state.(gossip.DigestData); ok {
		r.channel.selfRepairing.Store(true)
	}
	return state
}

func (r *reconciler) onGossip(from peer.Name) {
	r.catchingUp = false
	if r.awaited != nil && r.awaited.name() == from {
		r.stopWaiting()
	}
}

func (r *reconciler) onTimeout() {
	if _, received, _ := r.awaited.Stats(); received-r.received >= minPullProgress && time.Since(r.pulled) < maxPullTime {
		r.received, r.timeout = received, time.After(pullTimeout) // a second copy would only slow this copy down
	} else {
		r.stopWaiting()
	}
}

// process does the work in a backlog that involves the receiver's state.
func (r *reconciler) process(b backlog) {
	maps.Copy(r.offers, b.offers)
	needsDigest := len(b.stateTo) > 0 || len(r.offers) > 0 && r.timeout == nil
	if !needsDigest && len(b.pulls) == 0 {
		return
	}
	c, state := r.channel, r.state()
	var digest []byte
	if needsDigest {
		digest = r.digestOf(state)
		r.digests.Store(len(digest) > 0 || len(r.offers) > 0 || r.awaited != nil)
	}
	hash, whole := wire.DigestHash(digest), &sendq.Item{Data: state}
	for n, theirs := range r.offers {
		if r.timeout != nil {
			break
		}
		delete(r.offers, n)
		if !bytes.Equal(theirs, hash) && r.send(n, wire.DeltaPull, digest) && len(digest) == 0 {
			r.await(n)
		}
	}
	if state == nil {
		return
	}
	leaving := b.processed != nil // a leaving peer cannot wait for the neighbour to pull
	for _, n := range b.stateTo {
		if !b.toAnybody && !c.leadsToSubscribers(n) {
			continue
		}
		if len(digest) == 0 || !n.Delta || leaving || !r.send(n, wire.DeltaOffer, hash) {
			c.send(n, 0, whole)
		}
	}
	for n, theirs := range b.pulls {
		if diff, ok := r.diff(state, theirs); !ok {
			c.send(n, 0, whole)
		} else if diff != nil {
			c.send(n, 0, &sendq.Item{Data: diff})
		}
	}
}

// diff returns the parts of a state that a peer with the given digest lacks. If ok is false, they are unknown.
func (r *reconciler) diff(state gossip.Data, digest []byte) (diff gossip.Data, ok bool) {
	d, hasDiff := state.(gossip.DigestData)
	if !hasDiff || len(digest) == 0 {
		return nil, false
	}
	err := sendq.Guard(func() (err error) { diff, err = d.Diff(digest); return err })
	if err != nil {
		r.channel.fault("diff", err)
	}
	return diff, err == nil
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
		if kind == wire.DeltaOffer {
			d.relayOffer(n, name, value)
		} else {
			d.relayPull(n, name)
		}
		return nil
	}
	c.counters.CountReceived(len(value))
	if lane := c.lane(n); lane != nil {
		lane.SetNeedsUpdates(len(value) == 0)
	}
	if kind == wire.DeltaPull && !c.leadsToSubscribers(n) {
		c.markJoin()
	}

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
