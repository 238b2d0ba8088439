package nodetest_test

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/ipam/network"
)

// alone runs a test with a single node on host a.
func alone(t *testing.T, hooks node.Hooks, test func(*testing.T, *cluster, *node.Node)) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{nodetest.NewNetwork(t, 0), t, map[string]*node.Node{}}
		test(t, c, c.start("a", node.Config{Setup: func(n *node.Node) error { n.Hook(hooks); return nil }}))
	})
}

func TestWatchStartsWithCurrentState(t *testing.T) {
	hooks := node.Hooks{Problems: func() []problem.Problem { return []problem.Problem{{Code: "own"}, {Code: "own"}} }}
	alone(t, hooks, func(t *testing.T, c *cluster, n *node.Node) {
		shop := c.create("a", network.Network{Name: "shop"})
		web := c.attach("a", node.Request{ID: "web", Network: "shop", Service: "web"})
		var events []node.Event
		for e := range n.Watch(t.Context()) {
			if events = append(events, e); e.Synced {
				break
			}
		}
		require.Equal(t, []node.Event{
			{Network: &shop}, {Service: &n.Parts().Networks.Services()[0]}, {Workload: &web}, {Problem: &problem.Problem{Code: "own"}}, {Synced: true},
		}, events)
	})
}

func TestWatchOmitsRefusedWorkload(t *testing.T) {
	hooks := node.Hooks{Admit: func(context.Context, node.Workload) error {
		time.Sleep(time.Second)
		return errors.New("refused")
	}}
	alone(t, hooks, func(t *testing.T, c *cluster, n *node.Node) {
		go func() {
			for e := range n.Watch(t.Context()) {
				assert.Equal(t, node.Event{Synced: true}, e)
			}
		}()
		synctest.Wait()
		_, err := n.Attach(t.Context(), node.Request{ID: "vm", TAP: true})
		require.ErrorContains(t, err, "refused")
		synctest.Wait()
	})
}

func TestWatchConsumerMayChangeWorkload(t *testing.T) {
	alone(t, node.Hooks{}, func(t *testing.T, c *cluster, n *node.Node) {
		c.attach("a", node.Request{ID: "web", Labels: map[string]string{"state": "new"}})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		var states []string
		for e := range n.Watch(ctx) {
			if e.Workload != nil {
				states, e.Workload.Labels["state"] = append(states, e.Workload.Labels["state"]), "seen"
				require.NoError(t, n.Update(ctx, "web", func(w *node.Workload) error { w.Labels = e.Workload.Labels; return nil }))
			}
		}
		require.Equal(t, []string{"new", "seen"}, states)
	})
}

// TestWatchIndirectChanges covers the changes of a workload that leave its record as it is.
func TestWatchIndirectChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{nodetest.NewNetwork(t, 0), t, map[string]*node.Node{}}
		var config node.Config
		var weaveNet nodeext.WeaveNet
		config.Ext = nodeext.Options{Prefix: nodeext.Prefix(t.TempDir() + "/"), Built: func(n nodeext.Node) { weaveNet = n.WeaveNet }}
		n := c.start("a", config)
		subnet := netip.MustParsePrefix("10.40.0.0/24")
		web := c.attach("a", node.Request{ID: "web", Subnet: subnet})
		m := newMirror(t.Context(), t, n, nil)
		m.requireEqual(t, n, "at the start")

		require.NoError(t, weaveNet.Expose(netip.MustParsePrefix("10.40.0.200/24"), false))
		require.NotEqual(t, web.Resolver, n.Workloads()[0].Resolver)
		m.requireEqual(t, n, "with a new resolver")

		require.NoError(t, c.Host("a").RemovePort(web.Port)) // without a notification
		time.Sleep(11 * time.Second)
		m.requireEqual(t, n, "after the loss of the interface")
	})
}

func TestWatchersShareOnePollForProblems(t *testing.T) {
	var polls atomic.Int64
	var broken atomic.Bool
	own := []problem.Problem{{Code: "own"}}
	hooks := node.Hooks{Problems: func() []problem.Problem {
		if polls.Add(1); broken.Load() {
			return own
		}
		return nil
	}}
	alone(t, hooks, func(t *testing.T, c *cluster, n *node.Node) {
		pollsDuring := func(d time.Duration) int64 {
			synctest.Wait()
			polls.Store(0)
			time.Sleep(d)
			synctest.Wait()
			return polls.Load()
		}
		require.Zero(t, pollsDuring(time.Minute), "without watchers")
		ctx, cancel := context.WithCancel(t.Context())
		first, second := newMirror(ctx, t, n, nil), newMirror(ctx, t, n, nil)
		require.EqualValues(t, 6, pollsDuring(time.Minute))
		for _, want := range [][]problem.Problem{own, nil} {
			broken.Store(want != nil)
			time.Sleep(10 * time.Second)
			first.requireProblems(t, want)
			second.requireProblems(t, want)
		}
		cancel()
		require.Zero(t, pollsDuring(time.Minute), "after the last watcher")
	})
}

func TestWatchReadsOnlyTheChangedWorkload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var lookups atomic.Int64
		n, err := nodetest.NewNetwork(t, 0).Host("a").JoinCounting(t.Context(), node.Config{Password: "secret"}, &lookups)
		require.NoError(t, err)
		defer n.Close()
		newMirror(t.Context(), t, n, nil)
		var costs []int64
		for i := range 40 {
			_, err := n.Attach(t.Context(), node.Request{ID: fmt.Sprint(i), TAP: true})
			require.NoError(t, err)
			synctest.Wait()
			lookups.Store(0)
			require.NoError(t, n.Update(t.Context(), "0", func(w *node.Workload) error { w.Labels["n"] = fmt.Sprint(i); return nil }))
			synctest.Wait()
			costs = append(costs, lookups.Load())
		}
		require.Less(t, costs[39], 2*costs[0], "%v", costs) // the watcher may wake once or twice for a change
	})
}

func TestWatchEnds(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		n := c.nodes["a"]
		c.attach("a", node.Request{ID: "client"})
		c.attach("b", node.Request{ID: "web", Service: "web"})
		ctx, cancel := context.WithCancel(t.Context())
		gate := make(chan struct{})
		canceled, stuck := newMirror(ctx, t, n, nil), newMirror(t.Context(), t, n, func() { <-gate })
		synctest.Wait()
		cancel()
		<-canceled.done

		require.NoError(t, n.Detach(t.Context(), "client"))
		last := stateOf(n)
		require.NoError(t, n.Close())
		close(gate)
		<-stuck.done
		require.Equal(t, last, stuck.state, "the last changes arrive, and stopping deletes nothing")
		require.Empty(t, stuck.problems)
		for e := range n.Watch(t.Context()) {
			t.Errorf("event of a closed node: %+v", e)
		}
	})
}

func TestWatchStartedInSetup(t *testing.T) {
	for _, failure := range []error{nil, errors.New("setup failed")} {
		synctest.Test(t, func(t *testing.T) {
			var m *mirror
			n, err := nodetest.NewNetwork(t, 0).Host("a").Join(t.Context(), node.Config{Password: "secret", Setup: func(n *node.Node) error {
				m = newMirror(context.Background(), t, n, nil)
				synctest.Wait()
				return failure
			}})
			require.ErrorIs(t, err, failure)
			if synctest.Wait(); err == nil {
				require.NoError(t, n.Close())
			}
			<-m.done
			require.Equal(t, failure == nil, m.synced)
		})
	}
}
