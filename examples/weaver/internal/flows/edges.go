package flows

import (
	"container/list"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/flowlog"
)

const (
	// maxEdges is the number of edges that a host remembers, at about 1 KiB each.
	maxEdges = 1 << 14
	// describeInterval is how long new connections reuse the description of their edge.
	describeInterval = time.Second
	// A new container can connect before its name is known everywhere. Up to maxYoung new edges are
	// therefore described again until they are youngTime old.
	youngTime = 30 * time.Second
	maxYoung  = 1024
)

// edge is an Edge with its place in the Store.
type edge struct {
	Edge
	key       edgeKey
	about     Description
	created   time.Time
	described time.Time
	place     *list.Element // nil after eviction
}

// edgeOf returns the edge for a new connection.
func (s *Store) edgeOf(r *flowlog.Record) *edge {
	key := edgeKey{r.Source.Addr, r.SourceNAT.Addr(), netip.AddrPortFrom(r.Destination.Addr, r.Destination.Port), r.Service.Addr, r.Protocol}
	e, now := s.edges[key], time.Now()
	if e != nil && now.Sub(e.described) < describeInterval {
		return e
	}
	about := s.describe(key.record())
	if e == nil || !e.hasOwners(about) {
		e = &edge{key: key, created: now, Edge: Edge{First: r.Start}}
		s.edges[key], e.place = e, s.lru.PushFront(e)
		if len(s.young) < maxYoung {
			s.young = append(s.young, e)
		}
		s.evict()
	}
	e.setDescription(about, now)
	return e
}

// record returns the addresses that the connections of an edge have in common.
func (k edgeKey) record() *flowlog.Record {
	return &flowlog.Record{
		Protocol: k.protocol, Source: flowlog.Endpoint{Addr: k.source}, Service: flowlog.Service{Addr: k.service},
		Destination: flowlog.Endpoint{Addr: k.destination.Addr(), Port: k.destination.Port()}, SourceNAT: netip.AddrPortFrom(k.sourceNAT, 0),
	}
}

// hasOwners reports whether the addresses still belong to the same containers. If not, the edge
// keeps its names and a new edge takes its key.
func (e *edge) hasOwners(about Description) bool {
	same := func(before, now End) bool {
		return before.Name == "" || before.Name == now.Name && before.Namespace == now.Namespace
	}
	return same(e.about.Source, about.Source) && same(e.about.Destination, about.Destination)
}

func (e *edge) setDescription(about Description, now time.Time) {
	// The API server forgets a pod before the directory does.
	for _, end := range [][2]*End{{&about.Source, &e.about.Source}, {&about.Destination, &e.about.Destination}} {
		if now, before := end[0], end[1]; now.Labels == nil && now.Workload == "" {
			now.Labels, now.Workload = before.Labels, before.Workload
		}
	}
	r := e.key.record()
	e.about, e.described = about, now
	e.name(r)
	e.Protocol, e.Source, e.Destination, e.Service, e.FromNode = r.Protocol, r.Source, r.Destination, r.Service, about.FromNode
	if e.SourceNAT = e.key.sourceNAT; about.Destination.Local {
		e.SourceNAT = netip.Addr{} // a host applies its policies before it translates the source
	}
}

// name fills in the names of a record.
func (e *edge) name(r *flowlog.Record) {
	r.Source.Identity, r.Destination.Identity, r.Service.Name = e.about.Source.Identity, e.about.Destination.Identity, e.about.Service
}

// evict forgets the least recently used edge if there are too many.
func (s *Store) evict() {
	if s.lru.Len() <= maxEdges {
		return
	}
	old := s.lru.Remove(s.lru.Back()).(*edge)
	if old.place = nil; s.edges[old.key] == old {
		delete(s.edges, old.key)
	}
	s.forgotten++
}

// account adds the traffic of an update to an edge.
func (s *Store) account(e *edge, u *flowlog.Update) {
	e.Sent.Add(u.SentDelta)
	e.Received.Add(u.ReceivedDelta)
	if e.Replied = e.Replied || u.Replied; u.End.After(e.Last) {
		e.Last = u.End
	}
	if e.place != nil {
		s.lru.MoveToFront(e.place)
	}
}

// Refresh completes the names of new edges and their records. Call it about once per second.
func (s *Store) Refresh() {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	s.young = slices.DeleteFunc(s.young, func(e *edge) bool {
		if about := s.describe(e.key.record()); e.hasOwners(about) {
			e.setDescription(about, now)
		}
		return now.Sub(e.created) > youngTime
	})
}
