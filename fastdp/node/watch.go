package node

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"net/netip"
	"reflect"
	"slices"

	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/peer"
)

// An Event reports the new state of one workload, network, service or problem. At most one of the pointers is set.
// Ignore an event that you do not recognize, because later releases may report more kinds of objects.
type Event struct {
	// Workload is a workload of this host, identified by its ID. A new workload is reported when it has its
	// interface and the hooks have admitted it. A workload that exits becomes Unplugged, and is deleted after
	// [Settings.Grace] unless it is kept.
	Workload *Workload
	// Network is a named network of the cluster, identified by its ID.
	Network *network.Network
	// Service is a service of the cluster, identified by its Name and Subnet. Its slices must not be modified.
	Service *network.Service
	// Problem is an entry of Status.ProblemDetails. Several problems may share a code and a subject, so a problem
	// is identified by its whole value. If its text changes, it is deleted and then reported again.
	Problem *problem.Problem

	// Deleted is true if the object no longer exists. The event then has the state that was last reported.
	Deleted bool
	// MovedTo is the new host of a workload that is deleted because it has moved, and otherwise zero.
	MovedTo peer.Name
	// Synced is true in exactly one event, which has no object and follows the events for the initial state.
	// Soon after Join, the networks and services of other hosts may still be missing.
	Synced bool
}

// Watch returns an iterator that yields an event for every existing network, service, workload and problem, then
// an event with Synced set, and then an event for every change. The iteration ends when ctx is done, or after the
// last changes when the node has stopped; [Node.Wait] then returns the cause. If the node is not running yet, the
// iteration waits for [Join].
//
// A slow consumer never blocks the node, and never misses the final state of an object. Instead, it skips
// intermediate states, and objects that came and went. The loop body may call any method of the Node.
//
// Workloads, networks and services are reported at once. Problems are reported whenever [Node.StatusOf] has
// looked for them. While it is being watched, the node does so every 10 seconds, plus 10 seconds for every 200 workloads.
func (n *Node) Watch(ctx context.Context) iter.Seq[Event] {
	return func(yield func(Event) bool) {
		select {
		case <-n.watchers.running:
		case <-n.done:
			return
		case <-ctx.Done():
			return
		}
		w := n.watchers.add()
		defer n.watchers.remove(w)
		findProblems := func(context.Context) error {
			n.StatusOf(snapshot.Sections{Problems: true})
			return nil
		}
		if ctx.Err() != nil || n.do(ctx, findProblems) != nil {
			return
		}
		seen := &reported{n: n, workloads: map[string]Workload{}, services: map[serviceKey]network.Service{}}
		events := append(seen.update(n.watchers.take(w)), Event{Synced: true})
		for stopped := false; ; events = seen.update(n.watchers.take(w)) {
			for _, e := range events {
				if ctx.Err() != nil || !yield(e) {
					return
				}
			}
			if stopped {
				return
			}
			select {
			case <-w.wake:
			case <-n.done:
				stopped = true
			case <-ctx.Done():
				return
			}
		}
	}
}

// reported is the state that one consumer has been told about. It belongs to that consumer's goroutine.
type reported struct {
	n         *Node
	workloads map[string]Workload
	networks  []network.Network
	services  map[serviceKey]network.Service
	problems  []problem.Problem
}

// update reads the objects that may have changed, and returns the events for those that did.
func (r *reported) update(c changes) (events []Event) {
	if c.networks {
		events = append(events, replace(&r.networks, r.n.engines.Networks.List(),
			func(n network.Network) string { return n.ID }, func(n network.Network) Event { return Event{Network: &n} })...)
	}
	events = append(events, r.updateServices(c)...)
	ids := slices.Collect(maps.Keys(c.workloads))
	if c.allWorkloads {
		ids = slices.AppendSeq(ids, maps.Keys(r.workloads))
		for _, att := range r.n.attachments.List() {
			ids = append(ids, att.ID)
		}
	}
	slices.Sort(ids)
	for _, id := range slices.Compact(ids) {
		if e, changed := r.updateWorkload(id); changed {
			events = append(events, e)
		}
	}
	if c.problems != nil {
		events = append(events, replace(&r.problems, *c.problems,
			func(p problem.Problem) problem.Problem { return p }, func(p problem.Problem) Event { return Event{Problem: &p} })...)
	}
	// Deletions come first, because a new object may have taken over a name or an address.
	deletions := slices.DeleteFunc(slices.Clone(events), func(e Event) bool { return !e.Deleted })
	return append(deletions, slices.DeleteFunc(events, func(e Event) bool { return e.Deleted })...)
}

func (r *reported) updateWorkload(id string) (e Event, changed bool) {
	last, known := r.workloads[id]
	att, exists := r.n.attachments.Get(id)
	if !exists || att.IsHost() || (att.Phase == workload.Pending && !known) {
		delete(r.workloads, id)
		return Event{Workload: &last, Deleted: true, MovedTo: r.n.movedTo(last)}, known
	}
	present := att.Phase != workload.Pending && r.n.machine.Present(att) // the hooks may still refuse a pending interface
	now := r.n.describe(att, present)
	if known && reflect.DeepEqual(now, last) {
		return e, false
	}
	r.workloads[id] = now
	// The consumer owns the slices and the map, so it gets a copy. Two fields do not come from the record, and
	// may have changed again.
	own := r.n.describe(att, present)
	own.Resolver, own.Changed = now.Resolver, now.Changed
	return Event{Workload: &own}, true
}

// movedTo returns the host that has taken over a workload of this host, or zero.
func (n *Node) movedTo(w Workload) peer.Name {
	r := n.attachments.Directory.Get(w.ID)
	if !w.Movable || w.Incoming || !r.Live() || r.Host == n.identity.Name {
		return 0
	}
	return r.Host
}

type serviceKey struct {
	name   string
	subnet netip.Prefix
}

func keyOfService(s network.Service) serviceKey { return serviceKey{s.Name, s.Subnet} }

func compareServices(a, b network.Service) int {
	return cmp.Or(cmp.Compare(a.Name, b.Name), a.Subnet.Compare(b.Subnet))
}

// updateServices is the part of update for services.
func (r *reported) updateServices(c changes) []Event {
	var before []network.Service
	if c.allServices {
		before = slices.Collect(maps.Values(r.services))
		clear(r.services)
	}
	for key := range c.services {
		if s, exists := r.services[key]; exists {
			before = append(before, s)
			delete(r.services, key)
		}
	}

	current := r.n.watchers.changedServices(c)
	maps.Copy(r.services, current)

	slices.SortFunc(before, compareServices)
	after := slices.SortedFunc(maps.Values(current), compareServices)
	return replace(&before, after, keyOfService, func(s network.Service) Event { return Event{Service: &s} })
}

// replace replaces a list of objects, and returns an event for each object that is new, changed or deleted.
func replace[K comparable, V any](list *[]V, next []V, key func(V) K, event func(V) Event) (events []Event) {
	before, after := make(map[K]V, len(*list)), make(map[K]bool, len(next))
	for _, v := range *list {
		before[key(v)] = v
	}
	for _, v := range next {
		if old, known := before[key(v)]; !after[key(v)] && (!known || !reflect.DeepEqual(old, v)) {
			events = append(events, event(v))
		}
		after[key(v)] = true // two parts of the node may report the same problem
	}
	for _, v := range *list {
		if !after[key(v)] {
			e := event(v)
			e.Deleted, after[key(v)] = true, true
			events = append(events, e)
		}
	}
	*list = next
	return events
}
