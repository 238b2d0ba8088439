package flows

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/fastdp/flowlog"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// startTolerance is how far apart two hosts may place the start of one connection. Without
	// conntrack timestamps, each host notices a connection at its next scan.
	startTolerance = time.Minute
	// rememberTime is how long a merger recognizes the second host's record of a connection. The
	// source's host reports the end of a denied connection about four minutes after its start.
	rememberTime  = 5 * time.Minute
	maxRemembered = 1 << 15
)

// merger combines the records that different hosts have of the same connection.
type merger struct {
	byTuple map[wireTuple][]*merged
	all     []*merged // in the order of their creation
	changed []*merged // not returned since their last change
}

// wireTuple identifies a connection between the hosts, that is, after all address translation.
type wireTuple struct {
	source, destination netip.AddrPort
	protocol            uint8
	deniedName          string
}

func tupleOf(r *flowlog.Record) wireTuple {
	source := cmp.Or(r.SourceNAT, netip.AddrPortFrom(r.Source.Addr, r.Source.Port))
	if r.Destination.Port == 0 { // the record of a denial lacks the ICMP identifier
		source = netip.AddrPortFrom(source.Addr(), 0)
	}
	return wireTuple{source, netip.AddrPortFrom(r.Destination.Addr, r.Destination.Port), r.Protocol, r.DeniedName}
}

// merged is one connection.
type merged struct {
	views             []view
	start             time.Time // by the local clock
	created, changed  time.Time // changed is zero unless the connection is in merger.changed
	returned, isFinal bool      // flush has returned a record, and the record was not open
}

type view struct {
	hostRecord
	host peer.Name
}

// add adds the records of a response that arrived at the given time.
func (m *merger) add(host peer.Name, r *Response, arrived time.Time) {
	if m.byTuple == nil {
		m.byTuple = map[wireTuple][]*merged{}
	}
	for _, record := range r.Records {
		v, key := view{record, host}, tupleOf(&record.Record)
		start := arrived.Add(record.Start.Sub(r.Now)) // independent of the host's clock
		c, i := match(m.byTuple[key], v, start)
		if c == nil {
			c = &merged{start: start, created: arrived}
			m.byTuple[key], m.all = append(m.byTuple[key], c), append(m.all, c)
		}
		if i < 0 {
			c.views = append(c.views, v)
		} else {
			c.views[i] = v
		}
		if c.changed.IsZero() {
			c.changed, m.changed = arrived, append(m.changed, c)
		}
	}
}

// match finds the connection that a view belongs to, and the index of an earlier state of the view or
// -1. Clients reuse their ports, so there may be several candidates.
func match(candidates []*merged, v view, start time.Time) (best *merged, index int) {
	nearest := startTolerance
	for _, c := range candidates {
		if i := slices.IndexFunc(c.views, func(other view) bool { return other.host == v.host }); i >= 0 {
			if c.views[i].ID == v.ID {
				return c, i
			}
			continue
		}
		other, distance := &c.views[0], c.start.Sub(start).Abs()
		if v.Open && other.Open {
			distance = min(distance, startTolerance) // ports cannot be reused while they are open
		}
		// A retransmitted SYN can pass after the first SYN was denied. The denial is then a record of its own.
		if distance <= nearest && !(v.Denied && other.Replied) && !(v.Replied && other.Denied) {
			best, nearest = c, distance
		}
	}
	return best, -1
}

// flush returns the connections that have started or ended no later than the given time, sorted by End.
func (m *merger) flush(until time.Time) (list []flowlog.Record) {
	m.changed = slices.DeleteFunc(m.changed, func(c *merged) bool {
		if c.changed.After(until) {
			return false
		}
		if r := c.record(); !c.isFinal && (!c.returned || !r.Open) {
			list, c.returned, c.isFinal = append(list, r), true, !r.Open
		}
		c.changed = time.Time{}
		return true
	})
	for len(m.all) > maxRemembered || len(m.all) > 0 && until.Sub(m.all[0].created) > rememberTime {
		old, key := m.all[0], tupleOf(&m.all[0].views[0].Record)
		m.all[0], m.all = nil, m.all[1:]
		m.byTuple[key] = slices.DeleteFunc(m.byTuple[key], func(c *merged) bool { return c == old })
		if len(m.byTuple[key]) == 0 {
			delete(m.byTuple, key)
		}
	}
	slices.SortStableFunc(list, func(a, b flowlog.Record) int { return a.End.Compare(b.End) })
	return list
}

// record combines the views. The source's host knows the Service and has seen every packet that was
// sent, but only the destination's host knows what its policies did.
func (c *merged) record() flowlog.Record {
	r := c.views[max(slices.IndexFunc(c.views, func(v view) bool { return v.AtSource }), 0)].Record
	for _, v := range c.views {
		if v.Denied {
			r.Denied, r.Open, r.Ingress = true, false, v.Ingress
		} else if !v.AtSource && !r.Denied {
			r.Ingress = v.Ingress
		}
		if r.Source.Name == "" && r.Source.Addr == v.Source.Addr {
			r.Source.Identity = cmp.Or(v.Source.Identity, r.Source.Identity)
		}
		if r.Destination.Name == "" {
			r.Destination.Identity = cmp.Or(v.Destination.Identity, r.Destination.Identity)
		}
	}
	return r
}

// mergeEdges combines the edges of all hosts. The source's host may have several edges for one edge of
// the destination's host, which does not see Services or sources before their translation.
func mergeEdges(responses []hostResponse) (list []Edge) {
	type groupKey struct {
		wireTuple
		source, destination string
	}
	keyOf := func(e *Edge) groupKey {
		source := netip.AddrPortFrom(cmp.Or(e.SourceNAT, e.Source.Addr), 0)
		k := groupKey{wireTuple{source, netip.AddrPortFrom(e.Destination.Addr, e.Destination.Port), e.Protocol, ""}, e.Source.Name, e.Destination.Name}
		if e.SourceNAT.IsValid() {
			k.source = ""
		}
		return k
	}
	type group struct {
		host    peer.Name
		members []int // indices in list
	}
	groups := map[groupKey]*group{}
	for _, atSource := range []bool{true, false} {
		for _, r := range responses {
			for _, e := range r.Edges {
				if e.AtSource != atSource {
					continue
				}
				key := keyOf(&e.Edge)
				if groups[key] == nil {
					groups[key] = &group{host: r.peer}
				}
				if g := groups[key]; g.host == r.peer {
					g.members, list = append(g.members, len(list)), append(list, e.Edge)
				} else {
					absorb(list, g.members, &e.Edge)
				}
			}
		}
	}
	slices.SortStableFunc(list, func(a, b Edge) int { return b.Last.Compare(a.Last) })
	return list
}

// absorb adds what only the destination's host knows about a group of edges, above all its denials.
func absorb(list []Edge, members []int, other *Edge) {
	if len(members) == 1 {
		list[members[0]].Replied = list[members[0]].Replied || other.Replied
	}
	unanswered := members[max(slices.IndexFunc(members, func(i int) bool { return !list[i].Replied }), 0)]
	for _, i := range members {
		e := &list[i]
		if e.DestinationLabels == nil {
			e.DestinationLabels = other.DestinationLabels
		}
		// The source's host counts each connection that it has sent as allowed. The destination's host
		// may have counted fewer denials than that, because the kernel limits the rate of its log.
		noneArrived := other.Denied > 0 && other.Denied == other.Connections && !e.Replied
		if other.Denied == 0 || i != unanswered && !noneArrived {
			continue
		}
		if i == unanswered {
			e.Denied += other.Denied
		}
		e.Connections = max(e.Connections, e.Denied)
		if noneArrived {
			e.Denied = e.Connections
		}
		e.LastAllowed = other.LastAllowed
		if other.LastDenied.After(e.LastDenied) {
			e.LastDenied = other.LastDenied
		}
	}
}
