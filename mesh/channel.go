package mesh

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/sendq"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/unicast"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// A channel connects one receiver to the mesh, and is its gossip.Sender. Only the channel's own two
// goroutines call the application: one delivers messages, and the other encodes outgoing data.
// Connections merely fill queues, so an application that blocks delays only its own channel.
type channel struct {
	*core
	name     string
	key      topology.ChannelKey
	set      *channelSet
	receiver gossip.Receiver
	joining  gossip.JoinReceiver // receiver, if it implements the interface
	encoder  *sendq.Encoder
	lanes    laneSet
	inbox    inbox
	recent   recentBroadcasts
	loops    loopGuard
	withheld <-chan time.Time // fires when withheld strays are due; belongs to run
	repair   reconciler
	cancel   context.CancelFunc // ends run; nil until the channel has started; belongs to the loop
	closed   chan struct{}      // closed by Close
	ended    chan struct{}      // closed when run has returned

	// selfRepairing is set once the state has been a gossip.DigestData. Such a state includes all that the channel
	// sends, so a message may safely be missed or be late.
	selfRepairing atomic.Bool

	joinedAt time.Time
	activeAt atomic.Int64 // see markActive; the time since joinedAt
	lastJoin atomic.Int64 // see markJoin; likewise

	unicastOut *unicast.Sender
	unicastIn  *unicast.Receiver

	counters  sendq.Counters
	faults    atomic.Uint64
	lastFault atomic.Pointer[string]
}

var (
	_ gossip.SubscriberSender = (*channel)(nil)
	_ gossip.TargetSender     = (*channel)(nil)
	_ gossip.QueuedSender     = (*channel)(nil)

	_ gossip.SizedBus      = (*Router)(nil)
	_ gossip.SyncBus       = (*Router)(nil)
	_ gossip.ConnectingBus = (*Router)(nil)
	_ gossip.RestartBus    = (*Router)(nil)
)

func newChannel(co *core, set *channelSet, name string, recv gossip.Receiver) (_ *channel, err error) {
	c := &channel{core: co, name: name, set: set, receiver: recv, closed: make(chan struct{}), ended: make(chan struct{})}
	c.key = topology.KeyOf([]byte(name))
	c.joinedAt = time.Now()
	c.lanes.byNeighbour = map[*neighbour]*sendq.Lane{}
	c.joining, _ = recv.(gossip.JoinReceiver)
	c.encoder = sendq.NewEncoder(name, co.cfg.Name, &c.counters, c.fault)
	c.repair = reconciler{channel: c, offers: byNeighbour{}}
	c.inbox.wake = make(chan struct{}, 1)
	c.unicastOut = unicast.NewSender(unicast.Config{Channel: name, Mux: co.streams, Lookup: co.streamPeer, Plain: c.sendPlain})
	c.unicastIn, err = unicast.NewReceiver(co.streams, name)
	return c, err
}

// Close leaves the channel, as gossip.Sender describes. It does not wait for the channel's goroutines,
// because the receiver may be its caller.
func (c *channel) Close() error {
	<-c.loop.Do(func() {
		if c.isClosed() {
			return
		}
		close(c.closed)
		c.set.remove(c)
		if c.cancel != nil {
			c.cancel()
		}
		c.unicastIn.Close()
	})
	c.lanes.closeAll()
	return nil
}

func (c *channel) isClosed() bool { return chans.IsClosed(c.closed) }

// Stopped implements [gossip.QueuedSender].
func (c *channel) Stopped() <-chan struct{} { return c.stopped }

// Cause implements [gossip.QueuedSender].
func (c *channel) Cause() error { return cmp.Or(c.result(), ErrClosed) }

// CountDropped implements [gossip.QueuedSender].
func (c *channel) CountDropped(n uint64) { c.counters.Dropped.Add(n) }

// Unicast implements gossip.Sender.
func (c *channel) Unicast(ctx context.Context, to peer.Name, msg []byte) (err error) {
	switch {
	case c.isClosed():
		err = net.ErrClosed
	case c.view.Load().nextHop(to) == nil:
		err = gossip.ErrUnreachable
	case len(msg) > gossip.MaxMessage:
		return fmt.Errorf("mesh: channel %s: %w: %d bytes, limit %d", c.name, reason.ErrTooLong, len(msg), gossip.MaxMessage)
	default:
		err = c.unicastOut.Send(ctx, to, msg)
	}
	if err == nil {
		c.counters.CountSent(len(msg))
		return nil
	}
	if errors.Is(err, gossip.ErrUnreachable) && c.hasStopped() {
		err = ErrClosed
	}
	if errors.Is(err, reason.ErrQueueFull) {
		err = fmt.Errorf("%w: %w", gossip.ErrOverloaded, err)
	}
	return fmt.Errorf("mesh: channel %s: unicast to %s: %w", c.name, to, err)
}

// sendPlain sends Weave Net's unicast message, which has no flow control beyond the next hop.
func (c *channel) sendPlain(ctx context.Context, to peer.Name, msg []byte) error {
	n := c.sendingTo(to)
	if n == nil {
		return gossip.ErrUnreachable
	}
	err := n.Out.SendWait(ctx, wire.EncodeMessage(wire.TagUnicast, c.name, c.cfg.Name, to, msg))
	if errors.Is(err, reason.ErrClosing) {
		return gossip.ErrUnreachable
	}
	return err
}

// Broadcast implements gossip.Sender.
func (c *channel) Broadcast(data gossip.Data) { c.broadcast(c.cfg.Name, c.cfg.Name, data, 0) }

// Gossip implements gossip.Sender.
func (c *channel) Gossip(data gossip.Data) { c.gossip(c.cfg.Name, data) }

// broadcast sends data, which may be nil, along the broadcast tree of src. via and sum are the neighbour
// and the checksum of the received message, or src and 0 for a local broadcast.
func (c *channel) broadcast(src, via peer.Name, data gossip.Data, sum uint32) {
	if data == nil || c.isClosed() {
		return
	}

	v := c.view.Load()
	if len(v.graph.BroadcastHops(src)) > 0 {
		c.markActive()
	}

	hops, spared := c.broadcastHops(v.graph, src)
	hops, ok := c.loops.check(v.graph, hops, src, via)
	if !ok && c.withheld == nil {
		c.withheld = time.After(strayDelay)
	}
	c.recent.add(recentBroadcast{time.Now(), src, sum, data, slices.Concat(hops, spared, []peer.Name{via})})
	c.push(v, hops, src, data)

	if !v.hasTree(src) {
		early := receivedBroadcast{src: src, via: via, sum: sum}
		c.awaitTree(src, func() { c.inbox.addEarly(early) })
	}

	// If the trees have changed meanwhile, the router may have repeated the recent broadcasts before this
	// one was among them.
	if c.view.Load().graph != v.graph {
		c.repeatBroadcasts()
	}
}

// gossip sends data, which may be nil, to some random neighbours and to the leaves that depend on this peer,
// leaving out except; see also deadEnds. A leaf sends only its own data.
func (c *channel) gossip(except peer.Name, data gossip.Data) {
	if data == nil || (c.cfg.Leaf && except != c.cfg.Name) {
		return
	}

	v := c.view.Load()
	c.markActive()
	leaves := v.graph.TowardsSubscribers(c.key, c.cfg.Name, v.uplinks(except))
	unannounced, _ := c.deadEnds(v.graph, c.cfg.Name)
	c.push(v, slices.Concat(c.gossipTargets(v, except), leaves, without(unannounced, except)), 0, data)
}

func (c *channel) push(v *view, hops []peer.Name, src peer.Name, data gossip.Data) {
	it := &sendq.Item{Data: data, Update: src == 0}
	overloaded := c.overloaded()
	for _, hop := range hops {
		n := v.neighbours[hop]
		if n == nil {
			continue
		}

		if n.leaf && gossip.CanWait(data) {
			c.sendLater(n, src, it, leafBatch)
			continue
		}
		if overloaded && !n.leaf {
			c.sendLater(n, src, it, overloadBatch)
			continue
		}

		c.send(n, src, it)
		if src != 0 && len(v.graph.Entries()) < topology.LargeMesh { // in a large mesh, the pings would outnumber the broadcasts
			c.markBusy(n)
		}
	}
}

// deliver queues a received message for the receiver, or drops it if the inbox is full.
func (c *channel) deliver(m delivery) {
	c.counters.CountReceived(len(m.Payload))
	if !c.inbox.addMessage(m) {
		c.counters.Dropped.Add(1)
	}
}

// fault counts and logs an error of the application.
func (c *channel) fault(op string, err error) {
	c.faults.Add(1)
	text := op + ": " + err.Error()
	c.lastFault.Store(&text)
	c.cfg.Log.Warn("gossip receiver failed", "channel", c.name, "in", op, "err", err)
}

// run calls the application until ctx is done.
func (c *channel) run(ctx context.Context) {
	defer close(c.ended)
	defer c.inbox.take() // the application may keep the sender, which must not keep the messages
	var helpers sync.WaitGroup
	defer helpers.Wait()
	helpers.Go(func() { c.encoder.Run(ctx) })
	helpers.Go(func() {
		defer c.unicastOut.Close()
		c.unicastIn.Serve(func(from peer.Name, msg []byte) {
			c.counters.CountReceived(len(msg))
			c.inbox.addStreamed(ctx, wire.Message{Tag: wire.TagUnicast, Src: from, Payload: msg})
		})
	})
	for {
		select {
		case <-c.inbox.wake:
		case <-c.repair.timeout:
			c.repair.onTimeout()
		case <-c.repair.lost:
			c.repair.stopWaiting()
		case <-c.repair.refetch:
			c.repair.fetchViaRelays()
		case <-c.withheld:
			c.withheld = nil
			c.repeatBroadcasts()
		case <-ctx.Done():
			return
		}
		if delay := c.simulatedDelay(c.name); delay > 0 && !loop.Sleep(ctx, delay) {
			return
		}
		c.process(ctx, c.inbox.take())
	}
}

func (c *channel) process(ctx context.Context, b backlog) {
	if b.processed != nil {
		defer close(b.processed)
	}
	for _, early := range b.early { // before the messages, which may be later broadcasts of the same source
		c.repeatEarly(early)
	}
	for _, m := range b.messages {
		if ctx.Err() != nil {
			return
		}
		c.handleMessage(m)
	}
	for _, m := range b.members {
		if ctx.Err() != nil {
			return
		}
		if m.joined {
			c.call("peer joined", func() (gossip.Data, error) { c.joining.OnPeerJoined(m.name); return nil, nil })
		} else {
			c.call("peer gone", func() (gossip.Data, error) { c.receiver.OnPeerGone(m.name); return nil, nil })
		}
	}
	if ctx.Err() != nil {
		return
	}
	if b.late {
		c.repair.catchUp()
	}
	if b.repeat {
		c.repeatBroadcasts()
	}
	if b.repeat && c.repair.catchingUp { // the first fetch may have taken the same failed route
		c.repair.fetchViaRelays()
	}
	if b.antiEntropy {
		v := c.view.Load()
		for _, name := range c.gossipTargets(v, c.cfg.Name) {
			b.sendState(v.neighbours[name])
		}
	}
	c.repair.process(b)
}

func (c *channel) handleMessage(m delivery) {
	switch m.Tag {
	case wire.TagUnicast:
		c.call("unicast", func() (gossip.Data, error) { return nil, c.receiver.OnUnicast(m.Src, m.Payload) })
	case wire.TagBroadcast:
		sum := crc32.ChecksumIEEE(m.Payload)
		data := c.call("broadcast", func() (gossip.Data, error) { return c.receiver.OnBroadcast(m.Src, m.Payload) })
		if m.Src != c.cfg.Name {
			c.broadcast(m.Src, m.via, data, sum)
		}
	case wire.TagGossip:
		c.repair.onGossip(m.Src)
		c.gossip(m.Src, c.call("gossip", func() (gossip.Data, error) { return c.receiver.OnGossip(m.Payload) }))
	}
}

// call calls the application and returns nil if it fails or panics.
func (c *channel) call(op string, f func() (gossip.Data, error)) (data gossip.Data) {
	err := sendq.Guard(func() (err error) {
		data, err = f()
		return err
	})
	if err != nil {
		c.fault(op, err)
		return nil
	}
	return data
}
