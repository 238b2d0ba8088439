package enforce_test

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/examples/weaver/policy/policytest"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
)

// filter is a packet filter in memory, which can fail.
type filter struct {
	mu      sync.Mutex
	rules   policytest.Rules
	err     error // of the next calls of Apply
	changed error // of Check
	resets  int
	applied int
}

func (f *filter) Apply(u acl.Update) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err != nil {
		return f.err
	}
	if u.Reset {
		f.resets, f.changed = f.resets+1, nil
	}
	f.applied++
	return f.rules.Apply(u)
}

func (f *filter) Check() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.changed
}

func (*filter) Disconnect(func(allow.Connection) bool) (int, error) { return 0, nil }
func (*filter) Unlogged() uint64                                    { return 0 }

func (f *filter) set(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
}

func (f *filter) denies(c policy.Connection) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.rules.Denies(policy.Ingress, c)
}

var (
	addrA, addrB = netip.MustParseAddr("10.32.0.1"), netip.MustParseAddr("10.32.0.2")
	toA          = policy.Connection{Source: addrB, Destination: addrA, Protocol: policy.TCP, Port: 80}
	packetToA    = allow.Connection{Source: addrB, Destination: addrA, Protocol: allow.TCP, Port: 80}
	podA         = policy.NamespacedName{Namespace: "x", Name: "a"}
	denyAll      = policy.Policy{NamespacedName: policy.NamespacedName{Namespace: "x", Name: "deny"}, Isolate: [2]bool{policy.Ingress: true}}
	endpointA    = policy.Endpoint{ID: "1", Pod: podA, Addrs: []netip.Addr{addrA}}
)

// start runs an Enforcer in the bubble of a test.
func start(t *testing.T, c enforce.Config) (e *enforce.Enforcer, stop func()) {
	t.Helper()
	e, err := enforce.New(c)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- e.Run(ctx) }()
	return e, func() {
		cancel()
		require.NoError(t, <-ended)
	}
}

func TestPodIsIsolatedWhenAttachReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &filter{}
		e, stop := start(t, enforce.Config{Filter: f})
		defer stop()
		short, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.ErrorIs(t, e.Attach(short, endpointA), context.DeadlineExceeded, "no policies are known yet")
		e.Sync(policy.Objects{Policies: []policy.Policy{denyAll}}, nil)
		require.NoError(t, e.Attach(t.Context(), endpointA))
		require.True(t, f.denies(toA))
		require.Equal(t, 1, e.Status().Isolated)

		e.DeletePolicy(denyAll.NamespacedName)
		time.Sleep(100 * time.Millisecond)
		require.False(t, f.denies(toA), "a change must reach the kernel within 100 ms")
		f.set(func() { f.err = errors.New("no memory") })
		e.SetPolicy(denyAll)
		require.ErrorContains(t, e.Attach(t.Context(), policy.Endpoint{ID: "2", Pod: podA, Addrs: []netip.Addr{addrB}}), "no memory")
	})
}

func TestAttachDoesNotWaitForActive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		results := make(chan error)
		e, stop := start(t, enforce.Config{Filter: &filter{}, Active: func() error { return <-results }})
		defer stop()
		e.Sync(policy.Objects{Policies: []policy.Policy{denyAll}}, nil)
		synctest.Wait()
		require.NoError(t, e.Attach(t.Context(), endpointA))

		results <- errors.New("locked")
		synctest.Wait()
		require.Equal(t, []string{"locked"}, e.Status().Faults)

		// Active is retried without any event, but only until it succeeds.
		results <- errors.New("locked")
		results <- nil
		time.Sleep(time.Minute)
		require.Empty(t, e.Status().Faults)
	})
}

func TestFailedUpdateIsRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &filter{err: errors.New("no memory")}
		e, stop := start(t, enforce.Config{Filter: f, Endpoints: []policy.Endpoint{endpointA}})
		defer stop()
		e.Sync(policy.Objects{Policies: []policy.Policy{denyAll}}, nil)
		time.Sleep(time.Minute)
		require.Equal(t, []string{"no memory"}, e.Status().Faults)
		require.False(t, e.Status().Synced, "no pod can start, so an update of the cluster stops at this node")
		f.set(func() { f.err = nil })
		time.Sleep(15 * time.Second)
		require.True(t, f.denies(toA))
		require.True(t, e.Status().Synced)
		require.Empty(t, e.Status().Faults)
	})
}

func TestRulesAreRestored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &filter{}
		e, stop := start(t, enforce.Config{Filter: f, Endpoints: []policy.Endpoint{endpointA}})
		defer stop()
		e.Sync(policy.Objects{Policies: []policy.Policy{denyAll}}, nil)
		time.Sleep(time.Second)
		f.set(func() { f.rules, f.changed = policytest.Rules{}, errors.New("table is missing") })
		time.Sleep(11 * time.Second)
		require.True(t, f.denies(toA))
		require.Equal(t, 1, e.Status().Repairs)
		require.Equal(t, 2, f.resets)
	})
}

// TestRestartWithoutAPIServer checks that the objects of the previous run are enforced until the API server answers.
func TestRestartWithoutAPIServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "policies.json")
		e, stop := start(t, enforce.Config{Filter: &filter{}, File: file})
		web := policy.Pod{NamespacedName: podA, Labels: map[string]string{"app": "web"}, Addrs: []netip.Addr{addrA}}
		e.Sync(policy.Objects{Pods: []policy.Pod{web}, Policies: []policy.Policy{denyAll}}, nil)
		stop()

		f := &filter{}
		e, stop = start(t, enforce.Config{Filter: f, File: file, Endpoints: []policy.Endpoint{endpointA}})
		defer stop()
		synctest.Wait()
		require.True(t, e.Status().Synced)
		require.True(t, f.denies(toA))
		e.Sync(policy.Objects{Pods: []policy.Pod{web}}, nil) // the policy was deleted meanwhile
		time.Sleep(100 * time.Millisecond)
		require.False(t, f.denies(toA))
	})
}

// TestEventStorm checks that thousands of events per second are collected.
func TestEventStorm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &filter{}
		e, stop := start(t, enforce.Config{Filter: f, Endpoints: []policy.Endpoint{endpointA}})
		defer stop()
		e.Sync(policy.Objects{Policies: []policy.Policy{denyAll}}, nil)
		for i := range 5000 {
			e.SetPod(policy.Pod{NamespacedName: policy.NamespacedName{Namespace: "y", Name: fmt.Sprint(i % 50)}, Labels: map[string]string{"n": fmt.Sprint(i)}})
		}
		time.Sleep(100 * time.Millisecond)
		require.True(t, f.denies(toA))
		require.Less(t, f.applied, 5)
	})
}

func TestBypassIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &filter{}
		e, stop := start(t, enforce.Config{Filter: f, Bypassed: "frames of mode fastdp do not pass the packet filter"})
		defer stop()
		e.Sync(policy.Objects{}, nil)
		require.NoError(t, e.Attach(t.Context(), endpointA))
		synctest.Wait()
		require.Empty(t, e.Status().Faults, "no policy selects the pod")
		e.SetPolicy(denyAll)
		time.Sleep(time.Second)
		require.Equal(t, []string{"network policies select pods on this host but are not enforced: frames of mode fastdp do not pass the packet filter"},
			e.Status().Faults)
		require.Zero(t, f.applied)

		require.NoError(t, e.Attach(t.Context(), endpointA), "a running pod stays attached")
		next := policy.Endpoint{ID: "2", Pod: policy.NamespacedName{Namespace: "x", Name: "b"}, Addrs: []netip.Addr{addrB}}
		require.ErrorContains(t, e.Attach(t.Context(), next), "cannot enforce it: frames of mode fastdp")
		next.Pod.Namespace = "y"
		require.NoError(t, e.Attach(t.Context(), next), "no policy selects the pod")

		e.Detach("1")
		e.Detach("2")
		deny := policy.ClusterPolicy{Name: "deny", Tier: policy.Baseline, Namespaces: policy.Equal(map[string]string{"team": "a"})}
		deny.Rules[policy.Egress] = []policy.ClusterRule{{Action: policy.ActionDeny}}
		e.Sync(policy.Objects{Namespaces: map[string]map[string]string{"x": {"team": "a"}, "y": nil}, ClusterPolicies: []policy.ClusterPolicy{deny}}, nil)
		require.Error(t, e.Attach(t.Context(), endpointA), "a cluster policy selects the pod")
		require.NoError(t, e.Attach(t.Context(), next), "the pod is only a peer")
		require.Empty(t, e.Status().Faults)
	})
}

func TestDenialsAreExplained(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &denials{make(chan acl.Denial), make(chan struct{})}
		e, stop := start(t, enforce.Config{Filter: &filter{}, Endpoints: []policy.Endpoint{endpointA}, OpenLog: func() (enforce.Log, error) { return log, nil }})
		defer stop()
		e.Sync(policy.Objects{Policies: []policy.Policy{denyAll}}, nil)
		seen := make(chan enforce.Denied)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go func() { _ = e.Watch(ctx, func(d enforce.Denied) error { seen <- d; return nil }) }()
		synctest.Wait()
		log.packets <- acl.Denial{Connection: packetToA, SourcePort: 4711, Direction: acl.Ingress}
		require.Equal(t, "TCP connection from 10.32.0.2:4711 to 10.32.0.1:80 blocked by Weave NPC. "+
			"policy x/deny isolates x/a (ingress), and has no rule for the connection", (<-seen).String())
		for port := range uint16(1000) {
			c := packetToA
			c.Port = port
			log.packets <- acl.Denial{Connection: c}
			<-seen
		}
		blocked := e.Status().Blocked
		require.Len(t, blocked, 101)
		require.EqualValues(t, 2, blocked[enforce.Blocked{Protocol: "tcp", Port: "80"}])
		require.EqualValues(t, 900, blocked[enforce.Blocked{Protocol: "tcp", Port: "other"}])

		require.Zero(t, e.Status().Unreported)
		for range 1 + 1024 + 7 { // the watcher blocks on the first denial, and 1024 denials can wait
			log.packets <- acl.Denial{Connection: packetToA}
			synctest.Wait()
		}
		require.EqualValues(t, 7, e.Status().Unreported)
		for range 1 + 1024 {
			<-seen
		}
	})
}

// Package allow has a name for ICMP, but the log names only the protocols that Kubernetes knows.
func TestSummaryOfOtherProtocol(t *testing.T) {
	d := acl.Denial{Connection: allow.Connection{Source: addrB, Destination: addrA, Protocol: allow.ICMP}}
	require.Equal(t, "protocol 1 connection from 10.32.0.2 to 10.32.0.1 blocked by Weave NPC.", enforce.Summary(d))
}

func TestFilterThatRestoresItself(t *testing.T) {
	e, stop := start(t, enforce.Config{Filter: &filter{}})
	defer stop()
	e.Sync(policy.Objects{Policies: []policy.Policy{denyAll}}, nil)
	require.False(t, e.Denies(packetToA), "the pod is not on this host")
	require.NoError(t, e.Attach(t.Context(), endpointA))
	require.True(t, e.Denies(packetToA))

	e.Restored(0)
	require.Equal(t, 1, e.Status().Repairs)
}

// TestFaultsBesidePolicies: a full disk, and another program that reads the log, do not end the isolation of pods.
func TestFaultsBesidePolicies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, stop := start(t, enforce.Config{
			Filter: &filter{}, Endpoints: []policy.Endpoint{endpointA}, File: filepath.Join(t.TempDir(), "missing", "policies.json"),
			OpenLog: func() (enforce.Log, error) { return nil, errors.New("another program reads it") },
		})
		defer stop()
		e.Sync(policy.Objects{Policies: []policy.Policy{denyAll}}, nil)
		time.Sleep(time.Minute)
		require.Empty(t, e.Status().Faults)
		require.Len(t, e.Status().Problems, 2)
	})
}

type denials struct {
	packets chan acl.Denial
	closed  chan struct{}
}

func (d *denials) Read() (acl.Denial, error) {
	select {
	case p := <-d.packets:
		return p, nil
	case <-d.closed:
		return acl.Denial{}, errors.New("closed")
	}
}

func (d *denials) Lost() uint64 { return 0 }

func (d *denials) Close() error {
	close(d.closed)
	return nil
}

// unsupportedGuard is the guard on a kernel without nftables support for bridges.
type unsupportedGuard struct{}

func (unsupportedGuard) Reset([]acl.Endpoint) error { return errors.ErrUnsupported }
func (unsupportedGuard) Set(acl.Endpoint) error     { return errors.ErrUnsupported }
func (unsupportedGuard) Delete(string) error        { return errors.ErrUnsupported }
func (unsupportedGuard) Check() error               { return errors.ErrUnsupported }

func TestPodsStartWithoutGuard(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &filter{}
		e, stop := start(t, enforce.Config{Filter: f, Guard: unsupportedGuard{}})
		defer stop()
		e.Sync(policy.Objects{}, nil)
		time.Sleep(time.Second)
		require.NoError(t, e.Attach(t.Context(), endpointA))
		require.True(t, e.Status().Synced)
		require.Empty(t, e.Status().Faults)

		e.SetPolicy(denyAll)
		time.Sleep(time.Second)
		require.True(t, f.denies(toA))
		require.Len(t, e.Status().Faults, 1)

		// No policy selects the pod now, but it could evade the Deny rule of another namespace.
		e.DeletePolicy(denyAll.NamespacedName)
		shop := policy.ClusterPolicy{Name: "shop", Tier: policy.Admin, Namespaces: policy.Equal(map[string]string{"team": "shop"})}
		shop.Rules[policy.Ingress] = []policy.ClusterRule{{Action: policy.ActionDeny, Rule: policy.Rule{Peers: []policy.Peer{{Namespaces: &policy.Selector{}}}}}}
		e.SetNamespace(podA.Namespace, nil)
		e.SetClusterPolicies([]policy.ClusterPolicy{shop}, nil)
		time.Sleep(time.Second)
		require.Zero(t, e.Status().Isolated)
		require.Len(t, e.Status().Faults, 1)
	})
}

// reviewCounter counts how often the conntrack table is read.
type reviewCounter struct {
	filter
	reviews atomic.Int32
}

func (f *reviewCounter) Disconnect(func(allow.Connection) bool) (int, error) {
	f.reviews.Add(1)
	return 0, nil
}

func TestReusedAddressIsReviewedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &reviewCounter{}
		e, stop := start(t, enforce.Config{Filter: f, Endpoints: []policy.Endpoint{endpointA}})
		defer stop()
		reviews := func(pods ...policy.Pod) int32 {
			e.Sync(policy.Objects{Pods: pods, Policies: []policy.Policy{denyAll}}, nil)
			time.Sleep(10 * time.Second)
			return f.reviews.Swap(0)
		}
		stale := policy.Pod{NamespacedName: policytest.Name("y/stale"), Addrs: []netip.Addr{addrB}, Since: time.Now()}
		require.Zero(t, reviews(stale))
		next := policy.Pod{NamespacedName: policytest.Name("y/next"), Addrs: []netip.Addr{addrB}, Since: time.Now()}
		require.EqualValues(t, 1, reviews(stale, next))
		require.Zero(t, reviews(stale, next))
		stale.Since = time.Now()
		require.EqualValues(t, 1, reviews(stale, next), "the first pod has got the address back")
	})
}

// portGuard is a guard in memory.
type portGuard struct {
	mu      sync.Mutex
	dropped map[string]bool // whether broadcast is dropped, by port
	errSet  error
}

func (g *portGuard) Reset(list []acl.Endpoint) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.dropped = map[string]bool{}
	for _, p := range list {
		g.dropped[p.Port] = !p.OpenIngress
	}
	return nil
}

func (g *portGuard) Set(p acl.Endpoint) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.errSet == nil {
		g.dropped[p.Port] = !p.OpenIngress
	}
	return g.errSet
}

func (g *portGuard) Delete(string) error { return nil }
func (g *portGuard) Check() error        { return nil }

func TestBroadcastFollowsIngressRules(t *testing.T) {
	for _, errSet := range []error{nil, errors.New("no memory")} {
		synctest.Test(t, func(t *testing.T) {
			g, running := &portGuard{errSet: errSet}, endpointA
			running.Port = "a"
			e, stop := start(t, enforce.Config{Filter: &filter{}, Guard: g, Endpoints: []policy.Endpoint{running}})
			defer stop()
			drops := func(o policy.Objects) bool {
				o.Pods = []policy.Pod{{NamespacedName: podA, Addrs: running.Addrs}}
				e.Sync(o, nil)
				time.Sleep(100 * time.Millisecond)
				g.mu.Lock()
				defer g.mu.Unlock()
				return g.dropped["a"]
			}
			baseline := func(dir policy.Direction, action policy.Action) policy.Objects {
				p := policy.ClusterPolicy{Name: "p", Tier: policy.Baseline}
				p.Rules[dir] = []policy.ClusterRule{{Action: action, Rule: policy.Rule{Peers: []policy.Peer{{Namespaces: &policy.Selector{}}}}}}
				return policy.Objects{ClusterPolicies: []policy.ClusterPolicy{p}}
			}
			require.True(t, drops(policy.Objects{Policies: []policy.Policy{denyAll}}))
			require.False(t, drops(baseline(policy.Ingress, policy.ActionAccept)))
			require.True(t, drops(baseline(policy.Ingress, policy.ActionDeny)))
			require.False(t, drops(baseline(policy.Egress, policy.ActionDeny)))
		})
	}
}
