package mesh

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/mesh/internal/sendq"
	"github.com/overweave/overweave/mesh/peer"
)

// channelSet holds the joined channels. Only the loop may call start, add and remove. The other methods are
// safe for concurrent use.
type channelSet struct {
	ctx     context.Context // ends the channels; nil before start
	changed func()          // called when a channel is added or removed after start

	mu      sync.RWMutex
	joined  []*channel // oldest first; elements are never overwritten
	byName  map[string]*channel
	running map[*channel]bool // includes closed channels whose goroutines have not exited yet
}

func newChannelSet() *channelSet {
	return &channelSet{byName: map[string]*channel{}, running: map[*channel]bool{}}
}

// all returns the joined channels. The caller must not modify the result.
func (s *channelSet) all() []*channel {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.joined
}

func (s *channelSet) named(name []byte) *channel {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.byName[string(name)]
}

// active returns the channels whose goroutines are running.
func (s *channelSet) active() []*channel {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.running))
}

// start runs the joined channels, and all later channels, until ctx is done.
func (s *channelSet) start(ctx context.Context) {
	s.ctx = ctx
	for _, c := range s.all() {
		s.launch(c)
	}
}

func (s *channelSet) launch(c *channel) {
	var ctx context.Context
	ctx, c.cancel = context.WithCancel(s.ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running[c] = true
	go func() {
		c.run(ctx)
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.running, c)
	}()
}

// add adds a channel. If the router is running, the channel catches up with what it has missed: the news of
// the members, and the exchange of states with each neighbour.
func (s *channelSet) add(c *channel) {
	s.mu.Lock()
	s.joined = append(s.joined, c)
	s.byName[c.name] = c
	s.mu.Unlock()

	if s.ctx == nil {
		return
	}
	v := c.view.Load()
	var others []peer.Name
	for _, e := range v.graph.Entries() {
		if e.Name != c.cfg.Name {
			others = append(others, e.Name)
		}
	}
	c.notifyMembers(others, true)
	c.inbox.update(func(b *backlog) {
		b.late = true
		for _, n := range v.neighbours {
			b.sendState(n)
		}
	})
	s.launch(c)
	s.changed()
}

func (s *channelSet) remove(c *channel) {
	s.mu.Lock()
	i := slices.Index(s.joined, c)
	s.joined = slices.Concat(s.joined[:i], s.joined[i+1:])
	delete(s.byName, c.name)
	s.mu.Unlock()

	if s.ctx != nil {
		s.changed()
	}
}

// detach drops all references to a former neighbour, which a blocked receiver would otherwise keep. The
// neighbour's connection must be closed already.
func (s *channelSet) detach(n *neighbour) {
	for _, c := range s.all() {
		c.inbox.update(func(b *backlog) {
			b.stateTo = slices.DeleteFunc(b.stateTo, func(to *neighbour) bool { return to == n })
			delete(b.offers, n)
			delete(b.pulls, n)
		})
		c.lanes.close(n)
	}
}

// sendState sends the state of every channel to a new neighbour.
func (s *channelSet) sendState(n *neighbour) {
	for _, c := range s.all() {
		c.inbox.update(func(b *backlog) { b.sendState(n) })
	}
}

// antiEntropy sends the state of every channel to some random neighbours.
func (s *channelSet) antiEntropy() {
	for _, c := range s.all() {
		c.inbox.update(func(b *backlog) { b.antiEntropy = true })
		c.recent.release()
	}
}

// notifyMembers tells the receivers that peers have joined or left. The view must show this already.
func (s *channelSet) notifyMembers(names []peer.Name, joined bool) {
	for _, c := range s.all() {
		c.notifyMembers(names, joined)
	}
}

func (c *channel) notifyMembers(names []peer.Name, joined bool) {
	if len(names) == 0 || joined && c.joining == nil {
		return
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

// A laneSet holds the lanes of one channel. It is safe for concurrent use.
type laneSet struct {
	mu          sync.Mutex
	byNeighbour map[*neighbour]*sendq.Lane
}

// lane returns the channel's lane to a neighbour, which is created on first use. It returns nil if the
// channel or the connection is closed, because nothing would remove a new lane then.
func (c *channel) lane(n *neighbour) *sendq.Lane {
	c.lanes.mu.Lock()
	defer c.lanes.mu.Unlock()
	lane := c.lanes.byNeighbour[n]
	if lane == nil && !c.isClosed() && n.Context().Err() == nil {
		lane = c.encoder.NewLane(&n.Out, func() bool { return c.repair.offer(n) })
		c.lanes.byNeighbour[n] = lane
	}
	return lane
}

// send queues a broadcast that originated at src for a neighbour, or gossip if src is zero.
func (c *channel) send(n *neighbour, src peer.Name, it *sendq.Item) {
	if lane := c.lane(n); lane != nil {
		lane.Push(src, it)
	}
}

// sendLater is like send, but the data waits for the neighbour's next batch, at most for delay.
func (c *channel) sendLater(n *neighbour, src peer.Name, it *sendq.Item, delay time.Duration) {
	if lane := c.lane(n); lane != nil {
		lane.PushLater(src, it, delay)
	}
}

func (s *laneSet) close(n *neighbour) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if lane := s.byNeighbour[n]; lane != nil {
		lane.Close()
		delete(s.byNeighbour, n)
	}
}

func (s *laneSet) closeAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, lane := range s.byNeighbour {
		lane.Close()
	}
	clear(s.byNeighbour)
}
