package addon

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	core "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
)

type transport func(*http.Request) (*http.Response, error)

func (f transport) RoundTrip(q *http.Request) (*http.Response, error) { return f(q) }

func respond(code int, body string) (*http.Response, error) {
	return &http.Response{StatusCode: code, Header: http.Header{"Content-Type": {"application/json"}}, Body: io.NopCloser(strings.NewReader(body))}, nil
}

func newTestAddon(t *testing.T, f transport) *Addon {
	a, err := New(Config{Node: "n1", Control: "/none", API: &rest.Config{Host: "http://10.96.0.1:443", Transport: f}})
	require.NoError(t, err)
	return a
}

func TestConditions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var n *nodes
		var mu sync.Mutex
		stored := map[core.NodeConditionType]core.NodeCondition{}
		patches := 0
		store := func() {
			node := &core.Node{ObjectMeta: meta.ObjectMeta{Name: "n1"}}
			for _, c := range stored {
				node.Status.Conditions = append(node.Status.Conditions, c)
			}
			require.NoError(t, n.list.Add(node))
		}
		n = newNodes(newTestAddon(t, func(q *http.Request) (*http.Response, error) {
			mu.Lock()
			defer mu.Unlock()
			var patch core.Node
			require.NoError(t, json.NewDecoder(q.Body).Decode(&patch))
			for _, c := range patch.Status.Conditions {
				stored[c.Type] = c
			}
			patches++
			store()
			return respond(http.StatusOK, "{}")
		}))
		store()
		after := func(d time.Duration, change func(*healthState), want string) {
			t.Helper()
			n.health.update(change)
			time.Sleep(d)
			mu.Lock()
			defer mu.Unlock()
			require.Equal(t, want, string(stored[core.NodeNetworkUnavailable].Status+" "+stored[policiesEnforced].Status))
		}
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { n.keepConditions(ctx) })
		e, err := enforce.New(enforce.Config{Filter: filter{}})
		require.NoError(t, err)
		running.Go(func() { _ = e.Run(ctx) })
		e.Sync(policy.Objects{}, nil)

		after(time.Minute, func(h *healthState) { h.prepared = true }, "False False")
		after(time.Minute, func(h *healthState) { h.enforcer = e }, "False True")
		after(settleTime/2, func(h *healthState) { h.notReady = errors.New("for a moment") }, "False True")
		after(time.Minute, func(h *healthState) { h.notReady = nil }, "False True")
		after(time.Minute, func(h *healthState) { h.notReady = errors.New("cut off") }, "True True")
		after(2*checkInterval, func(h *healthState) { h.notReady = nil }, "False True")
		mu.Lock()
		require.Equal(t, 5, patches, "unchanged conditions are not sent again")
		clear(stored) // the node registers again
		store()
		mu.Unlock()
		after(2*checkInterval, func(*healthState) {}, "False True")
		cancel()
		running.Wait()
		after(0, func(*healthState) {}, "False Unknown")
	})
}

// TestOutage checks that an outage of the API server is reported, and that objects arrive within
// seconds of its end.
func TestOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var up atomic.Bool
		n := newNodes(newTestAddon(t, func(q *http.Request) (*http.Response, error) {
			switch query := q.URL.Query(); {
			case !up.Load():
				return nil, errors.New("no route to host")
			case query.Has("sendInitialEvents"):
				return respond(http.StatusBadRequest, "")
			case query.Has("watch"):
				<-q.Context().Done()
				return nil, q.Context().Err()
			}
			return respond(http.StatusOK, `{"kind":"NodeList","apiVersion":"v1","items":[{"metadata":{"name":"n1"}}]}`)
		}))
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait() // client-go may sleep on its way out, and the clock stops when the test returns
		defer cancel()
		running.Go(func() { n.informer.RunWithContext(ctx) })
		time.Sleep(10 * time.Minute)
		require.Len(t, n.Status().Problems, 1)
		require.Contains(t, n.Status().Problems[0], "no route to host")
		up.Store(true)
		time.Sleep(maxRedial + time.Second)
		require.Len(t, n.list.List(), 1)
		require.Empty(t, n.Status().Problems)
	})
}

func TestCheckRange(t *testing.T) {
	a := newTestAddon(t, func(*http.Request) (*http.Response, error) {
		return respond(http.StatusOK, `{"kind":"ServiceCIDRList","apiVersion":"networking.k8s.io/v1","items":[{"spec":{"cidrs":["10.43.0.0/16"]}}]}`)
	})
	require.ErrorContains(t, a.CheckRange(t.Context(), netip.MustParsePrefix("10.32.0.0/12")), "overlaps the Service range 10.43.0.0/16")
	require.NoError(t, a.CheckRange(t.Context(), netip.MustParsePrefix("10.64.0.0/12")))
	a = newTestAddon(t, refusing{}.RoundTrip)
	require.ErrorContains(t, a.CheckRange(t.Context(), netip.MustParsePrefix("10.0.0.0/8")), "contains 10.96.0.1")
	require.NoError(t, a.CheckRange(t.Context(), netip.MustParsePrefix("10.32.0.0/12")))
}

func TestNewNodeJoinsDespiteOverlap(t *testing.T) {
	a := newTestAddon(t, func(q *http.Request) (*http.Response, error) {
		if !strings.HasSuffix(q.URL.Path, "/configmaps/"+objectName) {
			return respond(http.StatusForbidden, "{}")
		}
		return respond(http.StatusOK, `{"kind":"ConfigMap","apiVersion":"v1","metadata":{"annotations":{"`+peersKey+
			`":"{\"Peers\":[{\"PeerName\":\"aa:02\",\"NodeName\":\"n2\"}]}"}}}`)
	})
	require.NoError(t, a.CheckRange(t.Context(), netip.MustParsePrefix("10.0.0.0/8")))
}

func TestStatusHasOwnPodCIDRs(t *testing.T) {
	a := newTestAddon(t, nil)
	require.Empty(t, a.Status().PodCIDRs, "the nodes are not known yet")

	nodes := cache.NewStore(cache.MetaNamespaceKeyFunc)
	a.health.update(func(h *healthState) { h.nodes = nodes })
	for name, cidrs := range map[string][]string{a.Node: {"10.244.0.0/24", "fd00:10::/64"}, "other": {"10.244.1.0/24"}} {
		n := &core.Node{Spec: core.NodeSpec{PodCIDRs: cidrs}}
		n.Name = name
		stripped, err := a.stripNode(n)
		require.NoError(t, err)
		require.NoError(t, nodes.Add(stripped))
	}
	require.Equal(t, "[10.244.0.0/24 fd00:10::/64]", fmt.Sprint(a.Status().PodCIDRs))
}
