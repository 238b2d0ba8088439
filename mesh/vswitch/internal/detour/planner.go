// Package detour gives the paths that traffic wants a measured cost, and enters the cheapest relay into
// their tables.
//
// The probes that prove a link alive also measure it. A relay reports its own link to the destination on
// request, which works for kernel tunnels too. While a direct path works and loses next to nothing, no
// relay is asked. Otherwise a few relays are asked, and the most promising relay has to win a trial before
// frames move to it.
//
// Probes do not show capacity. A working direct path is therefore left only for loss, and a detour that
// turns out to be a bottleneck is ended. It is restored if the next route carries less, and is otherwise
// held down while the heavy traffic lasts.
//
// Only this peer's own frames take a detour, and the relay is a neighbour of the destination. A relay of any
// version forwards such frames, and they cannot loop.
package detour

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch/internal/table"
)

const (
	tickInterval = time.Second
	// surveyTime outlasts the next tick, even if a query is late.
	surveyTime = 2 * tickInterval
)

// A Planner chooses the detours of one peer, and answers the queries of its neighbours. It is safe for
// concurrent use.
type Planner struct {
	tables *table.Set
	wake   chan struct{}

	mu           sync.Mutex // links call the Planner with their locks held, so it must not call them with mu held
	destinations map[peer.Name]*destination
}

type destination struct {
	*chooser
	wanted time.Time // when frames were last sent
}

// New returns the Planner of a set of tables.
func New(tables *table.Set) *Planner {
	p := &Planner{tables: tables, wake: make(chan struct{}, 1), destinations: map[peer.Name]*destination{}}
	tables.OnUse(p.use)
	return p
}

func (p *Planner) use(dst peer.Name) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.destinations[dst] == nil {
		p.destinations[dst] = &destination{chooser: newChooser()}
	}
	p.destinations[dst].wanted = time.Now()
	chans.Wake(p.wake)
}

// Run chooses detours until ctx is done. It needs no timer while there are neither frames nor detours.
func (p *Planner) Run(ctx context.Context) {
	for {
		select {
		case <-p.wake:
		case <-ctx.Done():
			return
		}

		for busy := true; busy; busy = p.tick(time.Now()) {
			select {
			case <-time.After(tickInterval):
			case <-ctx.Done():
				return
			}
		}
	}
}

// tick reviews the destinations that have frames or a detour, and reports whether there are any.
func (p *Planner) tick(now time.Time) (busy bool) {
	for _, dst := range p.due(now) {
		tables := p.tables.Load()
		tables.Table(dst).Rearm()

		detour, o := p.review(now, tables, dst)
		p.tables.SetDetour(dst, detour)
		execute(now, tables, dst, o)
		busy = true
	}
	return busy
}

// due returns the destinations to review, and forgets the destinations that have long been idle.
func (p *Planner) due(now time.Time) (names []peer.Name) {
	p.mu.Lock()
	defer p.mu.Unlock()

	for name, d := range p.destinations {
		switch idle := now.Sub(d.wanted); {
		case idle < table.AwakeTime+tickInterval || d.detour.Via != 0:
			names = append(names, name)
		case idle > maxPause:
			delete(p.destinations, name)
		}
	}
	return names
}

func (p *Planner) review(now time.Time, tables *table.Snapshot, dst peer.Name) (table.Detour, orders) {
	s := observe(tables, dst)

	p.mu.Lock()
	defer p.mu.Unlock()

	d := p.destinations[dst]
	s.wanted = now.Sub(d.wanted) < table.AwakeTime
	maps.DeleteFunc(d.reports, func(via peer.Name, _ *report) bool { return tables.Connection(via) == nil })

	o := d.tick(now, s)
	return d.detour, o
}

// observe returns the situation of a destination, without the relays' reports.
func observe(tables *table.Snapshot, dst peer.Name) (s situation) {
	t := tables.Table(dst)
	s.direct.first = t.DirectLink().Quality()
	floor := s.direct.first.Base

	switch best := t.Best; {
	case best == nil || !best.State.Works() || best.Kind == paths.TCP:
	case best.Kind == paths.Relay:
		s.current = route{via: best.Via, first: tables.NeighbourLink(best.Via).Quality(), floor: floor}
	default:
		s.current = s.direct
	}

	if s.current.via == 0 && s.current.recent().isUnbeatable() && !t.HasDetour {
		return s
	}

	for _, via := range tables.Relays(dst) {
		if q := tables.NeighbourLink(via).Quality(); q.Base > 0 {
			s.relays = append(s.relays, route{via: via, first: q, floor: floor})
		}
	}
	return s
}

func execute(now time.Time, tables *table.Snapshot, dst peer.Name, o orders) {
	for _, via := range o.ask {
		tables.Tell(via, tagQuery, appendQuery(nil, dst, false))
	}

	until := now.Add(surveyTime)
	for _, via := range o.survey {
		if via == 0 {
			tables.Table(dst).DirectLink().Survey(until)
			continue
		}
		tables.NeighbourLink(via).Survey(until)
		tables.Tell(via, tagQuery, appendQuery(nil, dst, true))
	}
}

// Receive handles a message from a neighbour. It ignores unknown and malformed messages.
func (p *Planner) Receive(from peer.Name, tag byte, payload []byte) {
	switch tag {
	case tagQuery:
		if dst, survey, ok := parseQuery(payload); ok {
			p.answer(from, dst, survey)
		}
	case tagReport:
		if dst, q, ok := parseReport(payload); ok {
			p.record(from, dst, q)
		}
	}
}

func (p *Planner) answer(asker, dst peer.Name, survey bool) {
	tables := p.tables.Load()
	link := tables.NeighbourLink(dst)
	if survey {
		link.Survey(time.Now().Add(surveyTime))
	}

	tables.Tell(asker, tagReport, appendReport(nil, dst, link.Quality()))
}

func (p *Planner) record(via, dst peer.Name, q overlay.Quality) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if d := p.destinations[dst]; d != nil {
		d.receive(time.Now(), via, q)
	}
}

// Measure returns the round trip and the loss of an entry in the table of dst. Both are zero if they are unknown.
func (p *Planner) Measure(tables *table.Snapshot, dst peer.Name, path *table.Path) (rtt time.Duration, loss float64) {
	// If a session encrypts the relayed frames, their path begins with its link, which measures from end to end.
	r := route{first: path.Handle.Quality()}
	if path.Kind == paths.Relay {
		relayed := p.withReport(dst, route{via: path.Via, first: tables.NeighbourLink(path.Via).Quality()})
		switch {
		case relayed.first.Base > 0 && relayed.last.Base > 0:
			r = relayed
		case !tables.Table(dst).Sealed || path.Via != tables.Table(dst).Best.Via:
			return 0, 0
		}
	}

	e := r.recent()
	return e.base, e.loss
}

func (p *Planner) withReport(dst peer.Name, r route) route {
	p.mu.Lock()
	defer p.mu.Unlock()

	if d := p.destinations[dst]; d != nil {
		return d.complete(r)
	}
	return r
}
