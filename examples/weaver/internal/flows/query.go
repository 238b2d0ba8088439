package flows

import (
	"slices"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/flowlog"
	"github.com/overweave/overweave/fastdp/snapshot"
)

// The kinds of requests.
const (
	kindRecords = "records"
	kindEdges   = "edges"
	kindRules   = "rules"
)

// Request asks one host for its part of a result. It is sent to peers as JSON.
type Request struct {
	Kind   string `json:"kind"`
	Filter Filter `json:"filter"`
	// After asks for the records that have started or ended since a previous response.
	After Cursor `json:"after,omitzero"`
}

// Cursor is a position in a host's journal.
type Cursor struct {
	Run     int64  `json:"run"`
	Written uint64 `json:"written"`
}

// Response is one host's part of a result.
type Response struct {
	Now     time.Time       `json:"now"`
	Cursor  Cursor          `json:"cursor"`
	Records []hostRecord    `json:"records,omitempty"`
	Edges   []hostEdge      `json:"edges,omitempty"`
	Rules   []api.RuleStats `json:"rules,omitempty"`
	// Omitted is the number of edges, or of journal entries after the cursor, that the host has
	// forgotten or that exceed the limit.
	Omitted uint64 `json:"omitted,omitempty"`
	// Recorder is set by the caller of [Store.Respond].
	Recorder snapshot.Recorder `json:"recorder"`
}

// hostRecord is a connection as one host sees it.
type hostRecord struct {
	flowlog.Record
	ID       uint64 `json:"id"`
	AtSource bool   `json:"atSource,omitempty"`
}

// hostEdge is an edge as one host sees it.
type hostEdge struct {
	Edge
	AtSource bool `json:"atSource,omitempty"`
}

// Respond answers a request.
func (s *Store) Respond(r Request) Response {
	out := Response{Now: time.Now()}
	if r.Kind == kindRules {
		out.Rules = s.Rules()
		return out
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	out.Cursor = Cursor{s.run, s.written}
	switch r.Kind {
	case kindRecords:
		s.listRecords(r, &out)
	case kindEdges:
		s.listEdges(r.Filter, &out)
	}
	return out
}

func (s *Store) listRecords(r Request, out *Response) {
	f, matches, following := r.Filter, r.Filter.matcher(), r.After != Cursor{}
	var found []*connection
	add := func(c *connection) {
		if (c.Denied || !f.Denied) && f.recent(c.End, out.Now) && matches(&c.edge.Edge) {
			found = append(found, c)
		}
	}
	first, limit := s.written-uint64(len(s.journal)), f.limit(DefaultLimit)
	if following {
		if r.After.Run != s.run {
			r.After.Written = 0
		}
		out.Omitted, first = first-min(first, r.After.Written), max(first, r.After.Written)
	} else {
		for _, c := range s.open {
			add(c)
		}
	}
	for n := first; n < s.written; n++ {
		if c := &s.journal[n%maxJournal]; following || !c.Open {
			add(c)
		}
	}
	slices.SortStableFunc(found, func(a, b *connection) int { return a.End.Compare(b.End) })
	excess := max(len(found)-limit, 0)
	if following {
		out.Omitted += uint64(excess)
	}
	for _, c := range found[excess:] {
		record := hostRecord{Record: c.Record, ID: c.id, AtSource: c.edge.about.Source.Local}
		c.edge.name(&record.Record)
		out.Records = append(out.Records, record)
	}
}

// listEdges ignores Filter.Denied, because only one of an edge's two hosts may know of a denial.
func (s *Store) listEdges(f Filter, out *Response) {
	matches := f.matcher()
	out.Omitted = s.forgotten
	for place := s.lru.Front(); place != nil; place = place.Next() {
		switch e := place.Value.(*edge); {
		case !f.recent(e.Last, out.Now) || !matches(&e.Edge):
		case len(out.Edges) >= f.limit(MaxLimit):
			out.Omitted++
		default:
			found := hostEdge{e.Edge, e.about.Source.Local}
			if f.Namespace != "" {
				found.SourceLabels, found.DestinationLabels = e.about.Source.Labels, e.about.Destination.Labels
			}
			out.Edges = append(out.Edges, found)
		}
	}
}
