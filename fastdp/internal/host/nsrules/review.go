package nsrules

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

const (
	// settleTime lets handshakes with a removed backend complete. Flows are reviewed only afterwards, so that
	// a TCP connection cannot become established between the dump of its conntrack entry and the deletion.
	settleTime = 200 * time.Millisecond
	// maxFormer limits the virtual addresses, and the backends of each, that wait for a review in one namespace.
	// Beyond that, the review treats the former backends as unknown.
	maxFormer = 4096
	// flowLifetime is how long a flow stays in the namespace's list after its last packet. Conntrack keeps a UDP flow
	// or an unanswered TCP connection for two minutes at most.
	flowLifetime = 3 * time.Minute
)

// A backendMap lists some backends for each of some virtual addresses.
type backendMap map[netip.Addr][]netip.Addr

// staleFlows says which flows of a namespace may contradict its rules. The kernel applies NAT rules only to the
// first packet of a flow, so a flow keeps its translation, or its lack of one, until its conntrack entry is deleted.
type staleFlows struct {
	services, exit bool       // that table was changed or restored
	former         backendMap // the backends that were removed, including all backends of removed services
	unknown        bool       // the table for services may have had any backends
	unlisted       bool       // the namespace has flows that are older than its list of flows
	last           *flowList  // the list of a table that has been removed, or nil
}

func (f staleFlows) empty() bool { return !f.services && !f.exit }

// add merges other into f.
func (f *staleFlows) add(other staleFlows) {
	f.services, f.exit, f.unknown = f.services || other.services, f.exit || other.exit, f.unknown || other.unknown
	f.unlisted, f.last = f.unlisted || other.unlisted, cmp.Or(other.last, f.last)
	for virtual, backends := range other.former {
		if len(f.former) >= maxFormer || len(f.former[virtual]) >= maxFormer {
			f.unknown = true
			continue
		}
		if f.former == nil {
			f.former = backendMap{}
		}
		f.former[virtual] = append(f.former[virtual], backends...)
	}
}

// lost returns the services and backends, including the distant backends, that are in s but not in next.
func (s Services) lost(next Services) backendMap {
	removed := backendMap{}
	for before, after := range s.changes(next) {
		if !after.exists() {
			removed[before.Virtual] = nil
		}
		for _, backend := range slices.Concat(before.Backends, before.Distant) {
			if !slices.Contains(after.Backends, backend) && !slices.Contains(after.Distant, backend) {
				removed[before.Virtual] = append(removed[before.Virtual], backend)
			}
		}
	}
	return removed
}

// gains reports whether next translates a virtual address that s does not translate.
func (s Services) gains(next Services) bool {
	for before, after := range s.changes(next) {
		if !before.exists() || (len(before.Backends) == 0 && len(after.Backends) > 0) {
			return true
		}
	}
	return false
}

// A flowList is the list of flows in a namespace's table for services.
type flowList struct {
	flows    []listedFlow
	unlisted uint64 // counts the packets of the flows that are missing
}

type listedFlow struct {
	reply conntrack.Tuple
	idle  time.Duration
}

// suspects returns the listed flows for which contradicts may be true.
func (f staleFlows) suspects(rules translation, flows []listedFlow) []listedFlow {
	removed := map[netip.Addr]bool{}
	for virtual, backends := range f.former {
		removed[virtual] = true
		for _, backend := range backends {
			removed[backend] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(flows), func(flow listedFlow) bool {
		reached := flow.reply.Source
		_, untranslated := rules.services.Get(reached.Addr())
		return !f.unknown && !removed[reached.Addr()] && !untranslated && reached.Port() != 0
	})
}

// listHistory says how a namespace's list of flows differs from its conntrack table.
type listHistory struct {
	unlisted uint64                        // the last value of flowList.unlisted
	complete time.Time                     // the list may be missing flows until then
	deleted  map[conntrack.Tuple]time.Time // by recent reviews; these flows stay listed for a while
}

// contradicts reports whether a flow must get a new translation under the given rules.
func (f staleFlows) contradicts(rules translation, e *conntrack.Entry) bool {
	dialed, reached := e.Original.Destination, e.Reply.Source
	tcp, udp := e.Original.Protocol == syscall.IPPROTO_TCP, e.Original.Protocol == syscall.IPPROTO_UDP
	isQuery := (tcp || udp) && dialed.Port() == dnsPort
	if r := rules.exit.match(dialed.Addr()); isQuery && r.verdict != pass { // these rules run first
		// A DNS server inside the namespace takes over the queries for Docker's server with an earlier rule.
		diverted := reached.Addr().IsLoopback() && reached != dialed
		return !diverted && (r.verdict == drop || reached.Addr() != r.gateway)
	}
	if server := e.Original.Source; (tcp || udp) && !isQuery && server.Port() == dnsPort && rules.exit.match(server.Addr()).verdict != pass {
		return true // conntrack first saw a response, so the queries count as replies
	}
	if tcp && e.Replied { // established connections keep their backend, even if it is on standby now
		return false
	}
	byClient := reached.Port() != dialed.Port() || reached.Addr().IsLoopback() // translated by the client's own rules; ours do neither
	service, is := rules.services.Get(dialed.Addr())
	former, was := f.former[dialed.Addr()]
	switch {
	case !is && !was:
		return f.exit && isQuery && !byClient && reached != dialed // it leads to a former exit gateway
	case reached == dialed, udp && reached.Port() == 0: // it is older than the rules, or was refused
		return true
	case slices.Contains(service.Distant, reached.Addr()):
		return false
	}
	return !byClient && !slices.Contains(service.Backends, reached.Addr()) && (f.unknown || slices.Contains(former, reached.Addr()))
}

// scheduleReview starts the review of a namespace's flows if one is needed. The caller must hold e.mu.
func (e *Engine) scheduleReview(s *space) {
	if !s.stale.empty() && !s.reviewing && !e.closed {
		s.reviewing = true
		e.goroutines.Go(func() { e.review(s) })
	}
}

// review deletes the conntrack entries that contradict the rules of a namespace. The changes that are made
// meanwhile share the next round. After an error, the next update of the namespace starts another review.
func (e *Engine) review(s *space) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for failed := false; !s.stale.empty() && !e.closed && !failed; {
		stale, settled := s.stale, s.rules
		s.stale = staleFlows{}
		e.mu.Unlock()
		err := e.reviewOnce(s, stale, settled)
		e.mu.Lock()
		s.reviewErr, failed = err, err != nil
		if failed {
			s.stale.add(stale)
		}
	}
	s.reviewing = false
	e.prune(s)
}

func (e *Engine) reviewOnce(s *space, stale staleFlows, settled translation) error {
	select {
	case <-time.After(settleTime):
	case <-e.stop:
		return nil
	}
	if stale.unlisted {
		s.history.complete = time.Now().Add(flowLifetime)
	}
	// inside acquires a semaphore and calls f in the namespace, passing a predicate that selects
	// the entries to delete.
	inside := func(places chan struct{}, f func(*namespace.Handle, func(*conntrack.Entry) bool) error) error {
		select {
		case places <- struct{}{}:
			defer func() { <-places }()
		case <-e.stop:
			return nil
		}
		e.mu.Lock()
		paths, latest := s.want.paths, s.rules
		e.mu.Unlock()
		unwanted := func(entry *conntrack.Entry) bool { // a flow may follow rules that are newer than settleTime
			return stale.contradicts(settled, entry) && stale.contradicts(latest, entry)
		}
		return e.enter(s.id, paths, func(ns *namespace.Handle) error { return ns.Do(func() error { return f(ns, unwanted) }) })
	}
	done := true
	err := inside(e.updates, func(ns *namespace.Handle, unwanted func(*conntrack.Entry) bool) (err error) {
		done, err = stale.reviewListed(ns, settled, &s.history, unwanted)
		done = done || conntrack.Empty() // last, because a sysctl is slower than the list on a host with many namespaces
		return err
	})
	if !done {
		err = inside(e.dumps, reviewAll)
	}
	if errors.Is(err, errors.ErrUnsupported) { // the entries expire when they are idle
		return nil
	}
	return err
}

// reviewListed deletes the unwanted entries of the listed flows. done is true if no other unwanted
// entries can exist, so that no dump is needed. The calling thread must be in the namespace.
func (f staleFlows) reviewListed(ns *namespace.Handle, rules translation, h *listHistory, unwanted func(*conntrack.Entry) bool) (done bool, err error) {
	list := f.last
	if rules.services.Len() > 0 {
		list, _ = readList(ns, rules.services) // the table may be gone, or about to be restored
	}
	if list == nil {
		return false, nil
	}
	if list.unlisted != h.unlisted {
		h.unlisted, h.complete = list.unlisted, time.Now().Add(flowLifetime)
	}
	found, err := h.deleteListed(f.suspects(rules, list.flows), unwanted)
	return found && !f.exit && time.Now().After(h.complete), err
}

// reviewAll deletes the unwanted entries of the calling thread's namespace.
func reviewAll(_ *namespace.Handle, unwanted func(*conntrack.Entry) bool) error {
	_, err := conntrack.Review(0, conntrack.Request{Judge: func(entry *conntrack.Entry) conntrack.Action {
		if unwanted(entry) {
			return conntrack.Delete
		}
		return conntrack.Keep
	}})
	return err
}
