package node

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/ipam/network"
)

const (
	// maxMarked limits the IDs that are kept for a watcher, which would otherwise grow with every short-lived
	// workload while the consumer is stuck. Beyond the limit, the watcher compares all workloads once.
	maxMarked = 1024

	// Most problems are derived from the state of devices and from the passage of time, so they have to be polled.
	// Status takes longer on a fuller host. The interval therefore grows by problemInterval for every
	// workloadsPerInterval workloads, which keeps the share of CPU time constant.
	problemInterval      = 10 * time.Second
	workloadsPerInterval = 200
)

// changes lists the objects that may have changed since a watcher last looked.
type changes struct {
	workloads    map[string]bool // by ID
	allWorkloads bool
	networks     bool
	services     map[serviceKey]bool
	allServices  bool
	problems     *[]problem.Problem // nil if unchanged; all watchers share the list
}

// A watcher is one iteration of [Node.Watch].
type watcher struct {
	pending changes // guarded by watchers.mu
	wake    chan struct{}
}

// watchers passes changes to each watcher. Its methods never wait for a consumer and call no other part of the
// node, so they may be called with any lock held.
type watchers struct {
	running chan struct{} // closed when the node runs
	repoll  chan struct{} // wakes pollProblems

	mu       sync.Mutex
	all      map[*watcher]bool
	services map[serviceKey]network.Service
	problems []problem.Problem
	checked  time.Time     // when the call of Status that found the problems began
	interval time.Duration // from checked until the next call is due
}

func newWatchers() *watchers {
	return &watchers{
		running:  make(chan struct{}),
		repoll:   make(chan struct{}, 1),
		all:      map[*watcher]bool{},
		services: map[serviceKey]network.Service{},
		interval: problemInterval,
	}
}

// add returns a new watcher, for which everything has changed.
func (ws *watchers) add() *watcher {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	w := &watcher{
		pending: changes{allWorkloads: true, networks: true, allServices: true, problems: new(ws.problems)},
		wake:    make(chan struct{}, 1),
	}
	ws.all[w] = true
	return w
}

func (ws *watchers) remove(w *watcher) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	delete(ws.all, w)
	chans.Wake(ws.repoll)
}

// take returns and clears the changes of a watcher.
func (ws *watchers) take(w *watcher) (c changes) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	c, w.pending = w.pending, changes{}
	return c
}

// notify edits the changes of each watcher, and wakes the watcher. The caller must hold ws.mu.
func (ws *watchers) notify(edit func(*changes)) {
	for w := range ws.all {
		edit(&w.pending)
		chans.Wake(w.wake)
	}
}

func (ws *watchers) markWorkload(id string) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	ws.notify(func(c *changes) {
		switch {
		case c.allWorkloads:
		case c.workloads == nil:
			c.workloads = map[string]bool{id: true}
		case len(c.workloads) < maxMarked:
			c.workloads[id] = true
		default:
			c.workloads, c.allWorkloads = nil, true
		}
	})
}

func (ws *watchers) markAllWorkloads() {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	ws.notify(func(c *changes) { c.allWorkloads = true })
}

func (ws *watchers) markNetworks() {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	ws.notify(func(c *changes) { c.networks = true })
}

// changeServices takes the changes from network.Config.OnServices. A watcher cannot read them from the registry,
// which shows a change only after that callback has returned.
func (ws *watchers) changeServices(changed, removed []network.Service) {
	ws.mu.Lock()
	defer ws.mu.Unlock()

	for _, s := range removed {
		delete(ws.services, keyOfService(s))
	}
	for _, s := range changed {
		ws.services[keyOfService(s)] = s
	}

	ws.notify(func(c *changes) {
		if c.allServices || len(c.services)+len(changed)+len(removed) > maxMarked {
			c.services, c.allServices = nil, true
			return
		}
		if c.services == nil {
			c.services = map[serviceKey]bool{}
		}
		for _, s := range slices.Concat(changed, removed) {
			c.services[keyOfService(s)] = true
		}
	})
}

// changedServices returns the services that a watcher's changes refer to, if they exist.
func (ws *watchers) changedServices(c changes) map[serviceKey]network.Service {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if c.allServices {
		return maps.Clone(ws.services)
	}

	found := map[serviceKey]network.Service{}
	for key := range c.services {
		if s, exists := ws.services[key]; exists {
			found[key] = s
		}
	}
	return found
}

// setProblems takes the result of a call of Status that began at the given time.
func (ws *watchers) setProblems(list []problem.Problem, began time.Time, workloads int) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if began.Before(ws.checked) { // a concurrent call has a more recent result
		return
	}
	ws.checked, ws.interval = began, time.Duration(1+workloads/workloadsPerInterval)*problemInterval
	if len(ws.all) > 0 {
		chans.Wake(ws.repoll)
	}
	if !slices.Equal(list, ws.problems) {
		own := slices.Clone(list)
		ws.problems = own
		ws.notify(func(c *changes) { c.problems = &own })
	}
}

// pollTimer returns a channel that fires when the next call of Status is due, or nil if there are no watchers.
func (ws *watchers) pollTimer() <-chan time.Time {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if len(ws.all) == 0 {
		return nil
	}
	return time.After(max(time.Until(ws.checked.Add(ws.interval)), ws.interval/2)) // pause even after a very slow call
}

// pollProblems checks for problems on behalf of all watchers, unless the program does so often enough anyway.
func (n *Node) pollProblems(ctx context.Context) error {
	close(n.watchers.running)
	for {
		select {
		case <-n.watchers.pollTimer():
			n.StatusOf(snapshot.Sections{Problems: true})
		case <-n.watchers.repoll:
		case <-ctx.Done():
			return nil
		}
	}
}
