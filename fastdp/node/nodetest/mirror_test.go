package nodetest_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam/network"
)

// objects maps a key to a workload, a network, a service or a problem.
type objects map[string]any

func keyOf(object any) string {
	switch o := object.(type) {
	case node.Workload:
		return "workload " + o.ID
	case network.Network:
		return "network " + o.ID
	case network.Service:
		return fmt.Sprint("service ", o.Name, o.Subnet)
	}
	return fmt.Sprintf("problem %#v", object)
}

func addAll[T any](state objects, list []T) {
	for _, object := range list {
		state[keyOf(object)] = object
	}
}

// stateOf returns what a watcher must know, except for the problems.
func stateOf(n *node.Node) objects {
	state := objects{}
	addAll(state, n.Workloads())
	addAll(state, n.Parts().Networks.List())
	addAll(state, n.Parts().Networks.Services())
	return state
}

// A mirror replays the events of a node, and checks that each event is a change.
type mirror struct {
	done chan struct{} // closed when the iteration has ended

	mu              sync.Mutex
	state, problems objects
	synced          bool
}

// newMirror starts watching a node. It calls pause, if not nil, before it applies an event.
func newMirror(ctx context.Context, t *testing.T, n *node.Node, pause func()) *mirror {
	m := &mirror{done: make(chan struct{}), state: objects{}, problems: objects{}}
	go func() {
		defer close(m.done)
		for e := range n.Watch(ctx) {
			if pause != nil {
				pause()
			}
			m.apply(t, e)
		}
	}()
	return m
}

func (m *mirror) apply(t *testing.T, e node.Event) {
	m.mu.Lock()
	defer m.mu.Unlock()
	var object any
	state := m.state
	switch {
	case e.Workload != nil:
		object = *e.Workload
	case e.Network != nil:
		object = *e.Network
	case e.Service != nil:
		object = *e.Service
	case e.Problem != nil:
		object, state = *e.Problem, m.problems
	default:
		assert.Equal(t, node.Event{Synced: true}, e)
		assert.False(t, m.synced, "a second event with Synced")
		m.synced = true
		return
	}
	key := keyOf(object)
	if e.Deleted {
		assert.Equal(t, state[key], object, "a deletion has the last state")
		delete(state, key)
	} else {
		assert.NotEqual(t, state[key], object, "an event without a change")
		state[key] = object
	}
}

func (m *mirror) snapshot() (state, problems objects) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return maps.Clone(m.state), maps.Clone(m.problems)
}

func (m *mirror) requireEqual(t *testing.T, n *node.Node, step string) {
	t.Helper()
	synctest.Wait()
	state, _ := m.snapshot()
	require.Equal(t, stateOf(n), state, step)
}

func (m *mirror) requireProblems(t *testing.T, want []problem.Problem) {
	t.Helper()
	synctest.Wait()
	problems := objects{}
	addAll(problems, want)
	_, got := m.snapshot()
	require.Equal(t, problems, got)
}

// TestWatchRandomHistory compares three mirrors of host a with the node: a mirror that keeps up, a mirror that is
// stuck for many steps, and a mirror that has just started.
func TestWatchRandomHistory(t *testing.T) {
	for _, seed := range labtest.Seeds(t, 1, 4) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := &cluster{nodetest.NewNetwork(t, time.Millisecond), t, map[string]*node.Node{}}
				var refuse atomic.Bool
				admit := func(context.Context, node.Workload) error {
					if time.Sleep(time.Millisecond); refuse.Load() { // the watchers see the request in progress
						return errors.New("refused")
					}
					return nil
				}
				c.Host("b")
				a := c.start("a", node.Config{Peers: []string{"b"}, IPv6: seed%2 == 1, Setup: func(n *node.Node) error {
					n.Hook(node.Hooks{Admit: admit})
					return nil
				}})
				c.start("b", node.Config{Peers: []string{"a"}, IPv6: seed%2 == 1})
				gate := make(chan struct{})
				prompt, slow := newMirror(t.Context(), t, a, nil), newMirror(t.Context(), t, a, func() {
					select {
					case <-gate:
					case <-t.Context().Done():
					}
				})
				random := rand.New(rand.NewPCG(seed, 0))
				for i := range 200 {
					refuse.Store(random.IntN(6) == 0)
					step := fmt.Sprint("step ", i, ": ", c.randomStep(random))
					prompt.requireEqual(t, a, step)
					if random.IntN(15) > 0 {
						continue
					}
					prompt.requireProblems(t, a.Status().ProblemDetails)
					for released := true; released; {
						synctest.Wait()
						select {
						case gate <- struct{}{}:
						default:
							released = false
						}
					}
					slow.requireEqual(t, a, step)
					slow.requireProblems(t, a.Status().ProblemDetails)
					ctx, cancel := context.WithCancel(t.Context())
					newMirror(ctx, t, a, nil).requireEqual(t, a, step)
					cancel()
				}
			})
		})
	}
}

// randomStep changes something on host a or b, and describes the change. Many requests fail, which is intended.
func (c *cluster) randomStep(random *rand.Rand) string {
	choose := func(choices ...string) string { return choices[random.IntN(len(choices))] }
	host, id, name := choose("a", "a", "b"), choose("w1", "w2", "w3", "w4"), choose("shop", "bank")
	n := c.nodes[host]
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	var err error
	action := choose("attach", "attach", "attach", "attach", "update", "update", "detach", "unplug", "exit", "create", "remove", "hide", "wait")
	switch action {
	case "attach":
		c.Host(host).AddNetNS(id)
		_, err = n.Attach(ctx, node.Request{
			ID: id, NetNS: id, Network: choose("", name), Service: choose("", "web"), Names: []string{choose("", "db", "db.example.com")},
			NoResolver: random.IntN(2) == 0,
		})
	case "update":
		err = n.Update(ctx, id, func(w *node.Workload) error {
			w.Health, w.Labels["version"] = node.Health(choose("", "not ready", "unhealthy")), choose("1", "2")
			return nil
		})
	case "detach":
		err = n.Detach(ctx, id)
	case "unplug":
		err = n.Unplug(ctx, id)
	case "exit":
		c.Host(host).RemoveNetNS(id)
	case "create":
		_, err = n.Parts().Networks.Create(ctx, network.Network{Name: name})
	case "remove":
		err = n.Parts().Networks.Remove(ctx, name)
	case "hide":
		err = n.HideNetwork(ctx, name)
	case "wait":
		time.Sleep(time.Duration(random.IntN(40)) * time.Second)
	}
	return fmt.Sprintln(action, host, id, name, err)
}

// watch is the part of the conformance suite that follows a workload from its attachment to its exit.
func (s *suite) watch() {
	s.attach(node.Request{ID: "db"})
	ctx, cancel := context.WithCancel(s.Context())
	m := newMirror(ctx, s.T, s.node, nil)
	defer func() { cancel(); <-m.done }()
	await := func(what string, unplugged bool) {
		s.eventually(what, func() bool {
			state, _ := m.snapshot()
			web, _ := state["workload web"].(node.Workload)
			return web.Unplugged == unplugged && reflect.DeepEqual(state, stateOf(s.node))
		})
	}
	await("the initial state", false)
	s.create("shop")
	path, remove := s.netNS("web")
	s.attach(node.Request{ID: "web", NetNS: path, Network: "shop", Service: "web"})
	await("the new workload, network and service", false)
	remove()
	await("the exit", true)
	require.NoError(s, s.node.Detach(s.Context(), "web"))
	await("the removal", false)
}
