package flows

import (
	"container/list"
	"net/netip"
	"sync"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/flowlog"
)

const (
	// maxJournal is the number of starts and ends of connections that a host remembers, at about
	// 600 bytes each.
	maxJournal = 1 << 14
	// retryTime is how long a repeated packet belongs to the same denied connection. Linux waits up
	// to 64 seconds before it retransmits a SYN.
	retryTime = 90 * time.Second
)

// Store holds the flow records of one host. It is safe for concurrent use.
type Store struct {
	describe func(*flowlog.Record) Description
	run      int64 // distinguishes this Store's journal from the journal of a previous run

	mu      sync.Mutex
	open    map[uint64]*connection // by Update.ID; the Recorder limits their number
	journal []connection           // a ring, in which entry n is at n % maxJournal
	written uint64                 // number of entries that were added to the journal
	denials map[denialKey]uint64   // journal entries of denied connections

	edges     map[edgeKey]*edge
	lru       list.List // of *edge, with the most recently used edge in front
	young     []*edge   // edges whose names may not have arrived yet
	forgotten uint64    // number of evicted edges
	rules     map[ruleKey]*api.RuleStats
}

// connection is a record without its names, which its edge has.
type connection struct {
	flowlog.Record
	id     uint64
	edge   *edge
	counts [2]*api.RuleStats // of the rules at the local ends
}

type denialKey struct {
	edge       *edge
	sourcePort uint16
	name       string // see flowlog.Record.DeniedName
}

// NewStore returns an empty Store. It calls describe while it holds its lock, about once per second
// for each active pair of source address and destination port.
func NewStore(describe func(*flowlog.Record) Description) *Store {
	return &Store{
		describe: describe, run: time.Now().UnixNano(),
		open: map[uint64]*connection{}, denials: map[denialKey]uint64{}, edges: map[edgeKey]*edge{}, rules: map[ruleKey]*api.RuleStats{},
	}
}

// Add stores an update, and fills in its names and rules. It reports whether this host should export
// the connection.
func (s *Store) Add(u *flowlog.Update) (export bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var short connection // most connections have ended before their first update, and need no allocation
	c := s.open[u.ID]
	first := c == nil
	if first {
		c = &short
		if u.Open {
			opened := new(connection)
			c, s.open[u.ID] = opened, opened
		}
		s.begin(c, u)
	}
	u.Egress, u.Ingress = c.Egress, c.Ingress
	c.Record = u.Record
	s.account(c.edge, u)
	if u.End.After(c.edge.LastAllowed) {
		c.edge.LastAllowed = u.End
	}
	for _, r := range c.counts {
		if r != nil {
			addTraffic(r, u.SentDelta)
			addTraffic(r, u.ReceivedDelta)
		}
	}
	if !u.Open {
		delete(s.open, u.ID)
	}
	if first || !u.Open {
		s.log(c)
	}
	c.edge.name(&u.Record)
	return c.edge.about.Export
}

// begin attributes a new connection to its edge and its rules.
func (s *Store) begin(c *connection, u *flowlog.Update) {
	c.id, c.edge = u.ID, s.edgeOf(&u.Record)
	c.edge.Connections++
	about := &c.edge.about
	c.Egress, c.Ingress = about.Source.Rule, about.Destination.Rule
	// Each host counts only its own pods' rules, so the sums over all hosts contain no duplicates.
	if about.Source.Local && c.Egress.Number > 0 {
		c.counts[0] = s.rule(c.Egress, Egress)
		c.counts[0].Connections++
	}
	if about.Destination.Local && c.Ingress.Number > 0 {
		c.counts[1] = s.rule(c.Ingress, Ingress)
		c.counts[1].Connections++
	}
}

// Deny stores a packet that policies have dropped in the given direction, and fills in the update's
// names and rules. Repeated packets of a connection are added to its record.
func (s *Store) Deny(u *flowlog.Update, direction string, rules []flowlog.Rule) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.edgeOf(&u.Record)
	u.Denied, u.Egress = true, e.about.Source.Rule
	denying := &u.Ingress
	if direction == Egress {
		denying = &u.Egress
	}
	*denying = flowlog.Rule{}
	if len(rules) > 0 {
		*denying = rules[0]
	}
	key := denialKey{e, u.Source.Port, u.DeniedName}
	n, repeated := s.denials[key]
	repeated = repeated && u.End.Sub(s.journal[n%maxJournal].End) < retryTime
	if repeated {
		c := &s.journal[n%maxJournal]
		c.End = u.End
		c.Sent.Add(u.SentDelta)
	} else {
		e.Connections++
		e.Denied++
		// The highest bit keeps these IDs apart from the Recorder's.
		s.log(&connection{Record: u.Record, id: 1<<63 | s.written, edge: e})
		s.denials[key] = s.written - 1
	}
	e.LastDenied = u.End
	s.account(e, u)
	for _, rule := range rules {
		r := s.rule(rule, direction)
		addTraffic(r, u.SentDelta)
		if !repeated {
			r.Connections++
		}
	}
	e.name(&u.Record)
}

// log adds the current state of a connection to the journal.
func (s *Store) log(c *connection) {
	if len(s.journal) < maxJournal {
		s.journal = append(s.journal, connection{})
	}
	slot := &s.journal[s.written%maxJournal]
	if key := (denialKey{slot.edge, slot.Source.Port, slot.DeniedName}); slot.Denied && s.denials[key] == s.written-maxJournal {
		delete(s.denials, key)
	}
	*slot = *c
	s.written++
}

// edgeKey identifies the connections of an edge, as long as its addresses keep their owners.
type edgeKey struct {
	source, sourceNAT    netip.Addr
	destination, service netip.AddrPort
	protocol             uint8
}

func addTraffic(r *api.RuleStats, c flowlog.Counters) {
	r.Packets += c.Packets
	r.Bytes += c.Bytes
}
