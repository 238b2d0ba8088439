package addon

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	core "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// configMap is an API server with the register of peers, and one node.
type configMap struct {
	node     string
	mu       sync.Mutex
	object   core.ConfigMap
	requests int
}

func newConfigMap(node string) *configMap {
	return &configMap{node: node, object: core.ConfigMap{
		TypeMeta:   meta.TypeMeta{Kind: "ConfigMap", APIVersion: "v1"},
		ObjectMeta: meta.ObjectMeta{ResourceVersion: "1"},
	}}
}

func (c *configMap) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	c.mu.Lock()
	defer c.mu.Unlock()
	w.Header().Set("Content-Type", "application/json")
	if name, found := strings.CutPrefix(r.URL.Path, "/api/v1/nodes/"); found {
		if name != c.node {
			w.WriteHeader(http.StatusNotFound)
		}
		_, _ = io.WriteString(w, `{"kind": "Node", "apiVersion": "v1"}`)
		return
	}
	c.requests++
	if r.Method == http.MethodPut {
		var o core.ConfigMap
		if json.NewDecoder(r.Body).Decode(&o) != nil || o.ResourceVersion != c.object.ResourceVersion {
			w.WriteHeader(http.StatusConflict)
			return
		}
		version, _ := strconv.Atoi(o.ResourceVersion)
		o.ResourceVersion = strconv.Itoa(version + 1)
		c.object = o
	}
	_ = json.NewEncoder(w).Encode(&c.object)
}

// register returns the nodes in the register, and the number of locks.
func (c *configMap) register(t *testing.T) (list []string, locks int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var r register
	require.NoError(t, r.decode(c.object.Annotations))
	for _, m := range r.members {
		list = append(list, m.NodeName)
	}
	return list, len(r.annotations) - 1
}

// TestManyDeletedNodes removes most nodes of a cluster at once. The others share the work, and need few updates for it. They keep the space
// of nodes that the mesh still reaches, however many these are, and of a new one that they do not know yet.
func TestManyDeletedNodes(t *testing.T) {
	const live, reached, all = 3, 40, 100 // the mesh reaches also the last one, since a moment
	server := newConfigMap("node98")
	peer := func(i int) string { return fmt.Sprintf("00:00:00:00:00:%02x", i) }
	var r register
	require.NoError(t, r.decode(nil))
	for i := range all {
		r.members = append(r.members, member{peer(i), fmt.Sprint("node", i)})
	}
	server.object.Annotations = r.encode()
	api := httptest.NewServer(server)
	defer api.Close()
	var peers []string
	for i := range reached {
		peers = append(peers, peer(i))
	}

	var mu sync.Mutex
	taken := map[string]int{}
	var wg sync.WaitGroup
	for i := range live {
		socket := filepath.Join(labtest.TempDir(t), "weaver.sock")
		l, err := net.Listen("unix", socket)
		require.NoError(t, err)
		daemon := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if gone, found := strings.CutPrefix(r.URL.Path, "/peer/"); found {
				mu.Lock()
				defer mu.Unlock()
				if taken[gone]++; gone == peer(all-1) || slices.Contains(peers, gone) {
					http.Error(w, "the mesh reaches it", http.StatusConflict)
				}
				return
			}
			_, _ = fmt.Fprintf(w, `{"Router": {"Name": %q, "Peers": [{"Name": "%s"}]}}`, peer(i), strings.Join(peers, `"}, {"Name": "`))
		})}
		go func() { _ = daemon.Serve(l) }()
		defer daemon.Close()
		a, err := New(Config{Node: fmt.Sprint("node", i), Control: socket, API: &rest.Config{Host: api.URL}})
		require.NoError(t, err)
		n := &nodes{Addon: a, list: cache.NewStore(cache.MetaNamespaceKeyFunc), deleted: make(chan struct{}, 1)}
		for i := range live {
			require.NoError(t, n.list.Add(&core.Node{ObjectMeta: meta.ObjectMeta{Name: fmt.Sprint("node", i)}}))
		}
		wg.Go(func() {
			for again := true; again; {
				n.persist(t.Context(), "", n.reclaimOnce)
				select {
				case <-n.deleted:
				default:
					again = false
				}
			}
			if !n.unreclaimed {
				t.Error("no early retry for the deleted nodes that the mesh reaches")
			}
		})
	}
	wg.Wait()
	nodes, locks := server.register(t)
	require.Len(t, nodes, reached+2)
	require.Equal(t, []string{"node39", "node98", "node99"}, nodes[reached-1:])
	require.Zero(t, locks)
	require.Len(t, taken, all-reached-1)
	for gone, times := range taken {
		require.True(t, times == 1 || gone == peer(all-1), gone)
	}
	require.Less(t, server.requests, all)
}

// TestReclaimSchedule checks that a node that is powered off shortly after its deletion does not keep
// its address space for five minutes, and that a quiet cluster rarely asks the API server.
func TestReclaimSchedule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 22*time.Minute)
		defer cancel()
		deleted, last := make(chan struct{}, 1), time.Now()
		time.AfterFunc(6*time.Minute, func() { chans.Wake(deleted) })
		var gaps []int // in seconds
		scheduleReclaims(ctx, deleted, func() bool {
			gaps, last = append(gaps, int(time.Since(last).Seconds())), time.Now()
			return len(gaps) >= 3 // the mesh keeps reaching the deleted node
		})
		require.Equal(t, []int{0, 300}, gaps[:2])
		require.InDelta(t, 60, gaps[2], maxDelay.Seconds())
		require.Equal(t, []int{10, 20, 40, 80, 160, 300, 300}, gaps[3:])
	})
}

// TestRenamedClone checks that a cloned node, which registered with the peer name of the original,
// does not take over the original's address space while the original is rebooting.
func TestRenamedClone(t *testing.T) {
	const original, renamed = "00:00:00:00:00:01", "00:00:00:00:00:02"
	server := newConfigMap("original")
	r := register{members: []member{{original, "original"}, {original, "clone"}}, annotations: map[string]string{}}
	server.object.Annotations = r.encode()
	api := httptest.NewServer(server)
	defer api.Close()
	daemon := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet {
			t.Errorf("unexpected request %s %s", r.Method, r.URL)
		}
		_, _ = fmt.Fprintf(w, `{"Router": {"Name": %q}}`, renamed)
	}))
	defer daemon.Close()
	a, err := New(Config{Node: "clone", Control: daemon.Listener.Addr().String(), API: &rest.Config{Host: api.URL}})
	require.NoError(t, err)
	n := &nodes{Addon: a, list: cache.NewStore(cache.MetaNamespaceKeyFunc), deleted: make(chan struct{}, 1)}
	for _, name := range []string{"original", "clone"} {
		require.NoError(t, n.list.Add(&core.Node{ObjectMeta: meta.ObjectMeta{Name: name}}))
	}
	require.NoError(t, n.reclaimOnce(t.Context()))
	require.False(t, n.unreclaimed)
}

// TestRegisterTogether has all nodes of a new cluster register themselves at once.
func TestRegisterTogether(t *testing.T) {
	const all = 60
	server := newConfigMap("")
	api := httptest.NewServer(server)
	defer api.Close()
	errs := make([]error, all)
	var wg sync.WaitGroup
	for i := range all {
		a, err := New(Config{Node: fmt.Sprint("node", i), Control: "/none", API: &rest.Config{Host: api.URL}})
		require.NoError(t, err)
		wg.Go(func() {
			errs[i] = a.register(t.Context(), func(r *register) { r.members = append(r.members, member{fmt.Sprint(i), a.Node}) })
		})
	}
	wg.Wait()
	require.NoError(t, errors.Join(errs...))
	nodes, _ := server.register(t)
	require.Len(t, nodes, all)
}

// TestRegisterOverflow registers as many nodes as Kubernetes supports.
func TestRegisterOverflow(t *testing.T) {
	server := newConfigMap("")
	api := httptest.NewServer(server)
	defer api.Close()
	a, err := New(Config{Node: "n1", Control: "/none", API: &rest.Config{Host: api.URL}})
	require.NoError(t, err)
	var all []member
	for i := range 5000 {
		all = append(all, member{fmt.Sprintf("%017d", i), fmt.Sprintf("ip-10-0-%d.eu-central-1.compute.internal", i)})
	}
	require.NoError(t, a.register(t.Context(), func(r *register) { r.members = all }))
	require.Less(t, len(server.object.Annotations[peersKey]), maxAnnotation-lockSpace+100)
	require.NoError(t, a.register(t.Context(), func(r *register) {
		require.Equal(t, all, r.members)
		r.members = r.members[4990:]
	}))
	nodes, _ := server.register(t)
	require.Len(t, nodes, 10)
	require.Empty(t, server.object.Data)
}
