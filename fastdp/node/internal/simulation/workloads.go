package simulation

import (
	"slices"
	"sync"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/internal/simhost"
)

// A workload is a container, or a movable guest.
type workload struct {
	node.Workload      // as it was first attached
	turn          turn // of the requests for a guest

	// guarded by the mutex of workloads
	at    *endpoint // where it ran last
	hosts []*host   // where it has ever run
}

// An endpoint is a workload for as long as it runs on one host.
type endpoint struct {
	*simhost.NIC
	id   string
	host *host
}

func (e *endpoint) String() string { return e.id + " on " + e.host.Name }

// workloads are the workloads that users have attached and not removed. They are safe for concurrent use.
type workloads struct {
	mu     sync.Mutex
	list   []*workload
	number int
}

func (ws *workloads) nextNumber() int {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	ws.number++
	return ws.number
}

func (ws *workloads) add(attached node.Workload) *workload {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	w := &workload{Workload: attached, turn: newTurn()}
	ws.list = append(ws.list, w)
	return w
}

// where returns the workloads that satisfy a condition. The caller holds mu.
func (ws *workloads) where(condition func(*workload) bool) []*workload {
	return slices.DeleteFunc(slices.Clone(ws.list), func(w *workload) bool { return !condition(w) })
}

func (ws *workloads) guests() []*workload {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	return ws.where(func(w *workload) bool { return w.Movable })
}

func (ws *workloads) hasRunOn(w *workload, h *host) bool {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	return slices.Contains(w.hosts, h)
}

// takeContainer forgets a random container of a host and returns it. It returns nil if the host has no containers.
func (ws *workloads) takeContainer(random dice, h *host) *workload {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	containers := ws.where(func(w *workload) bool { return !w.Movable && w.at != nil && w.at.host == h && w.at.Plugged() })
	if len(containers) == 0 {
		return nil
	}

	taken := pick(random, containers)
	ws.list = ws.where(func(w *workload) bool { return w != taken })
	return taken
}

// runWorkload starts a workload on a host that has attached it, and lets it talk to a workload of its network on
// another host. Like a hypervisor, it never runs a guest twice.
func (s *simulation) runWorkload(random dice, w *workload, h *host, attached node.Workload) {
	ws := &s.workloads
	ws.mu.Lock()
	defer ws.mu.Unlock()

	if w.at != nil && w.at.Plugged() {
		if w.at.host == h {
			return
		}
		w.at.Unplug()
	}

	if w.at != nil {
		s.mark(moved, h)
	}

	e := &endpoint{id: w.ID, host: h}
	e.NIC = h.Plug(attached, func(data []byte) { s.traffic.receive(e, data) })
	w.at = e
	w.hosts = append(w.hosts, h)

	partners := ws.where(func(other *workload) bool {
		return other.NetworkID == w.NetworkID && other.at != nil && other.at.host != h && other.at.Plugged()
	})
	if len(partners) > 0 {
		s.traffic.converse(e, pick(random, partners).at)
	}
}

// running returns the endpoints of all running workloads.
func (ws *workloads) running() (endpoints []*endpoint) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	for _, w := range ws.list {
		if w.at != nil && w.at.Plugged() {
			endpoints = append(endpoints, w.at)
		}
	}
	return endpoints
}
