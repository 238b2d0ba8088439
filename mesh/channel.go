package mesh

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/sendq"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	maxInbox         = 1024     // messages that wait for a channel's receiver
	maxInboxBytes    = 32 << 20 // their total size
	maxMemberChanges = 2 * topology.MaxPeers
)

// A channel connects one receiver to the mesh, and is its gossip.Sender. Only the channel's own two
// goroutines call the application: one delivers messages, and the other encodes outgoing data.
// Connections merely fill queues, so an application that blocks delays only its own channel.
type channel struct {
	*core
	name     string
	index    int // in neighbour.lanes
	receiver gossip.Receiver
	joining  gossip.JoinReceiver // receiver, if it implements the interface
	encoder  *sendq.Encoder
	inbox    inbox
	ended    chan struct{} // closed when run has returned

	counters  sendq.Counters
	faults    atomic.Uint64
	lastFault atomic.Pointer[string]
}

func newChannel(co *core, name string, index int, recv gossip.Receiver) *channel {
	c := &channel{core: co, name: name, index: index, receiver: recv, ended: make(chan struct{})}
	c.joining, _ = recv.(gossip.JoinReceiver)
	c.encoder = sendq.NewEncoder(name, co.cfg.Name, &c.counters, c.fault)
	c.inbox.wake = make(chan struct{}, 1)
	return c
}

// Unicast implements gossip.Sender.
func (c *channel) Unicast(ctx context.Context, to peer.Name, msg []byte) error {
	n := c.view.Load().nextHop(to)
	if n == nil {
		return c.unreachable(to)
	}
	if len(msg) > gossip.MaxMessage {
		return fmt.Errorf("mesh: channel %s: %w: %d bytes, limit %d", c.name, reason.ErrTooLong, len(msg), gossip.MaxMessage)
	}
	enc := wire.EncodeMessage(wire.TagUnicast, c.name, c.cfg.Name, to, msg)
	if err := n.Out.SendWait(ctx, enc); errors.Is(err, reason.ErrClosing) {
		return c.unreachable(to)
	} else if err != nil {
		return fmt.Errorf("mesh: channel %s: unicast to %s: %w", c.name, to, err)
	}
	c.counters.CountSent(len(enc))
	return nil
}

func (c *channel) unreachable(to peer.Name) error {
	cause := gossip.ErrUnreachable
	if c.hasStopped() {
		cause = ErrClosed
	}
	return fmt.Errorf("mesh: channel %s: unicast to %s: %w", c.name, to, cause)
}

// Broadcast implements gossip.Sender.
func (c *channel) Broadcast(data gossip.Data) { c.broadcast(c.cfg.Name, data) }

// Gossip implements gossip.Sender.
func (c *channel) Gossip(data gossip.Data) { c.gossip(c.cfg.Name, data) }

// broadcast sends data, which may be nil, along the broadcast tree of src.
func (c *channel) broadcast(src peer.Name, data gossip.Data) {
	if v := c.view.Load(); data != nil {
		c.push(v, v.graph.BroadcastHops(src), src, data)
	}
}

// gossip sends data, which may be nil, to some random neighbours other than except.
func (c *channel) gossip(except peer.Name, data gossip.Data) {
	if v := c.view.Load(); data != nil {
		c.push(v, v.graph.GossipTargets(except, rand.IntN), 0, data)
	}
}

func (c *channel) push(v *view, hops []peer.Name, src peer.Name, data gossip.Data) {
	it := &sendq.Item{Data: data}
	for _, hop := range hops {
		if n := v.neighbours[hop]; n != nil {
			n.lanes[c.index].Push(src, it)
		}
	}
}

// deliver queues a received message for the receiver, or drops it if the inbox is full.
func (c *channel) deliver(m wire.Message) {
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
	var encoding sync.WaitGroup
	defer encoding.Wait()
	encoding.Go(func() { c.encoder.Run(ctx) })
	for {
		select {
		case <-c.inbox.wake:
			c.process(ctx, c.inbox.take())
		case <-ctx.Done():
			return
		}
	}
}

func (c *channel) process(ctx context.Context, b backlog) {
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
	if !b.antiEntropy && len(b.stateTo) == 0 {
		return
	}
	if state := c.call("state", func() (gossip.Data, error) { return c.receiver.State(), nil }); state != nil {
		it := &sendq.Item{Data: state}
		for _, lane := range b.stateTo {
			lane.Push(0, it)
		}
		if b.antiEntropy {
			c.Gossip(state)
		}
	}
}

func (c *channel) handleMessage(m wire.Message) {
	switch m.Tag {
	case wire.TagUnicast:
		c.call("unicast", func() (gossip.Data, error) { return nil, c.receiver.OnUnicast(m.Src, m.Payload) })
	case wire.TagBroadcast:
		data := c.call("broadcast", func() (gossip.Data, error) { return c.receiver.OnBroadcast(m.Src, m.Payload) })
		if m.Src != c.cfg.Name {
			c.broadcast(m.Src, data)
		}
	case wire.TagGossip:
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

// backlog is the work that waits for a channel's receiver.
type backlog struct {
	messages    []wire.Message
	bytes       int // payload bytes in messages
	members     []memberChange
	stateTo     []*sendq.Lane // new connections that need the full state
	antiEntropy bool          // send the full state to some random neighbours
}

type memberChange struct {
	name   peer.Name
	joined bool // false if the peer has left
}

// An inbox is a bounded backlog that is safe for concurrent use.
type inbox struct {
	mu sync.Mutex
	backlog
	wake chan struct{}
}

// update changes the backlog and wakes the channel's goroutine.
func (in *inbox) update(f func(*backlog)) {
	in.mu.Lock()
	f(&in.backlog)
	in.mu.Unlock()
	select {
	case in.wake <- struct{}{}:
	default:
	}
}

func (in *inbox) addMessage(m wire.Message) (added bool) {
	in.update(func(b *backlog) {
		if added = len(b.messages) < maxInbox && (b.bytes == 0 || b.bytes+len(m.Payload) <= maxInboxBytes); added {
			b.messages, b.bytes = append(b.messages, m), b.bytes+len(m.Payload)
		}
	})
	return added
}

func (in *inbox) take() (b backlog) {
	in.mu.Lock()
	defer in.mu.Unlock()
	b, in.backlog = in.backlog, backlog{}
	return b
}

// channelSet holds the joined channels. It does not change once the router runs.
type channelSet struct{ list []*channel }

func (s *channelSet) named(name []byte) *channel {
	for _, c := range s.list {
		if c.name == string(name) {
			return c
		}
	}
	return nil
}

// attach gives a new neighbour a lane on every channel.
func (s *channelSet) attach(n *neighbour) {
	for _, c := range s.list {
		n.lanes = append(n.lanes, c.encoder.NewLane(&n.Out))
	}
}

// detach drops all references to a former neighbour, which a blocked receiver would otherwise keep.
func (s *channelSet) detach(n *neighbour) {
	for i, lane := range n.lanes {
		s.list[i].inbox.update(func(b *backlog) {
			b.stateTo = slices.DeleteFunc(b.stateTo, func(l *sendq.Lane) bool { return l == lane })
		})
		lane.Close()
	}
}

// sendState sends the full state of every channel to a new neighbour.
func (s *channelSet) sendState(n *neighbour) {
	for i, lane := range n.lanes {
		s.list[i].inbox.update(func(b *backlog) { b.stateTo = append(b.stateTo, lane) })
	}
}

// antiEntropy sends the full state of every channel to some random neighbours.
func (s *channelSet) antiEntropy() {
	for _, c := range s.list {
		c.inbox.update(func(b *backlog) { b.antiEntropy = true })
	}
}

// notifyMembers tells the receivers that peers have joined or left. The view must show this already.
func (s *channelSet) notifyMembers(names []peer.Name, joined bool) {
	for _, c := range s.list {
		if len(names) == 0 || joined && c.joining == nil {
			continue
		}
		c.inbox.update(func(b *backlog) {
			for _, name := range names {
				b.members = append(b.members, memberChange{name, joined})
			}
			if over := len(b.members) - maxMemberChanges; over > 0 {
				b.members = slices.Delete(b.members, 0, over)
				c.counters.Dropped.Add(uint64(over))
			}
		})
	}
}
