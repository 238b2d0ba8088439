package addon

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	core "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/client-go/rest"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/examples/weaver/policy/kube"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestRegister reads and changes the annotations that Weave Net has written.
func TestRegister(t *testing.T) {
	var r register
	require.NoError(t, r.decode(map[string]string{
		peersKey:                    `{"Peers":[{"PeerName":"aa:01","NodeName":"n1"},{"PeerName":"aa:02","NodeName":"n2"},{"PeerName":"aa:03","NodeName":"n3"}]}`,
		prefix + "aa_01":            "aa:02",
		prefix + "aa_03":            "aa:09", // which is not registered any more
		"kubectl.kubernetes.io/any": "aa:02",
	}))
	require.False(t, r.lock("aa:01", "aa:03"), "aa:02 removes it")
	require.True(t, r.lock("aa:01", "aa:02"))
	require.True(t, r.lock("aa:03", "aa:01"))
	r.remove(member{"aa:02", "n2"})
	require.Equal(t, map[string]string{
		peersKey:                    `{"Peers":[{"PeerName":"aa:01","NodeName":"n1"},{"PeerName":"aa:03","NodeName":"n3"}]}`,
		prefix + "aa_03":            "aa:01",
		"kubectl.kubernetes.io/any": "aa:02",
	}, r.encode())
	require.Error(t, r.decode(map[string]string{peersKey: "nonsense"}))
}

func TestAddress(t *testing.T) {
	n := core.Node{Status: core.NodeStatus{Addresses: []core.NodeAddress{
		{Type: core.NodeHostName, Address: "n1"}, {Type: core.NodeExternalIP, Address: "192.0.2.1"},
	}}}
	require.Equal(t, "192.0.2.1", address(&n))
	n.Status.Addresses = append(n.Status.Addresses, core.NodeAddress{Type: core.NodeInternalIP, Address: "10.0.0.1"}, core.NodeAddress{Type: core.NodeInternalIP, Address: "fd00::1"})
	require.Equal(t, "10.0.0.1", address(&n))
	n.Status.Addresses = []core.NodeAddress{{Type: core.NodeInternalIP, Address: "fd00::1"}}
	require.Equal(t, "fd00::1", address(&n))
}

func TestEnvironment(t *testing.T) {
	env := map[string]string{"HOSTNAME": "n1", "IPALLOC_RANGE": " 10.1.0.0/16 ", "NO_MASQ_LOCAL": "0", "EXPECT_NPC": "0", "EXTRA_ARGS": "--log-level=debug  --mtu 1400"}
	e := ReadEnvironment(func(name string) string { return env[name] })
	require.False(t, e.Policies)
	require.Equal(t, "/weavedb/weaver.sock", e.Control)
	require.Equal(t, []string{
		"--no-dns", "--routes=none", "--http-addr=/weavedb/weaver.sock", "--db-prefix=/weavedb/weaver-", "--nickname=n1", "--weave-addr=127.0.0.1:6784",
		"--metrics-addr=0.0.0.0:6782", "--expose", "--ipalloc-range=10.1.0.0/16", "--log-level=debug", "--mtu", "1400",
	}, e.Flags)
}

// TestManifest reads the manifest as Kubernetes does. Values stay values.
func TestManifest(t *testing.T) {
	const odd = "a: {b} # \"c\"\nd"
	var out strings.Builder
	require.NoError(t, Manifest{Image: odd, Secret: "s", Args: []string{odd}, Env: []Variable{{"V", odd}}}.Write(&out))
	var list struct {
		Items []struct {
			Kind     string
			Metadata struct{ Name string }
			Spec     struct {
				Template struct{ Spec core.PodSpec }
			}
		}
	}
	require.NoError(t, yaml.Unmarshal([]byte(out.String()), &list))
	require.Len(t, list.Items, 6)
	for _, o := range list.Items {
		require.Equal(t, objectName, o.Metadata.Name)
	}
	c := list.Items[5].Spec.Template.Spec.Containers[0]
	require.Equal(t, odd, c.Image)
	require.Equal(t, []string{odd}, c.Args)
	require.Equal(t, core.EnvVar{Name: "V", Value: odd}, c.Env[3])

	// The kubelet starts no pod whose Secret or key is missing, unless the reference is optional.
	require.Equal(t, &core.SecretKeySelector{LocalObjectReference: core.LocalObjectReference{Name: "s"}, Key: "s"}, c.Env[1].ValueFrom.SecretKeyRef)
	require.NotContains(t, out.String(), "optional")

	const week = 7 * 24 * 3600
	require.NotNil(t, c.StartupProbe, "a node that waits for the API server is not restarted")
	require.Greater(t, c.StartupProbe.PeriodSeconds*c.StartupProbe.FailureThreshold, int32(week))
}

// TestNotReady checks that the log tells why a node takes no pods, and nothing of the time in which the daemon starts.
func TestNotReady(t *testing.T) {
	var log strings.Builder
	socket := filepath.Join(labtest.TempDir(t), "weaver.sock")
	a, err := New(Config{Node: "n1", Control: socket, API: &rest.Config{}, Log: slog.New(slog.NewTextHandler(&log, nil))})
	require.NoError(t, err)
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		a.awaitDaemon(ctx)
	})
	require.Empty(t, log.String())

	l, err := net.Listen("unix", socket)
	require.NoError(t, err)
	daemon := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/ready" {
			http.Error(w, "the host has no address", http.StatusServiceUnavailable)
			return
		}
		_, _ = io.WriteString(w, `{"IPAM": {"NotGiving": "no ring", "State": "awaiting consensus (quorum: 2, known: 1)"}, "Policies": {"Faults": ["no memory"]}}`)
	})}
	go func() { _ = daemon.Serve(l) }()
	defer daemon.Close()
	require.EqualError(t, a.prepare(t.Context()), "the host has no address; address allocation: awaiting consensus (quorum: 2, known: 1); no memory")
}

// refusing is an API server that refuses everything.
type refusing struct{}

func (refusing) RoundTrip(q *http.Request) (*http.Response, error) {
	return &http.Response{StatusCode: http.StatusForbidden, Body: http.NoBody, Request: q}, nil
}

// TestNotAnnounced checks that the CNI files, of which one is the program, are not installed again each time that the API server refuses
// a request.
func TestNotAnnounced(t *testing.T) {
	var asked atomic.Int32
	socket := filepath.Join(labtest.TempDir(t), "weaver.sock")
	l, err := net.Listen("unix", socket)
	require.NoError(t, err)
	daemon := &http.Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/ready" {
			asked.Add(1)
		}
	})}
	go func() { _ = daemon.Serve(l) }()
	defer daemon.Close()
	synctest.Test(t, func(t *testing.T) {
		a, err := New(Config{Node: "n1", Control: socket, API: &rest.Config{Host: "http://none", Transport: refusing{}}})
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), checkInterval-time.Second)
		defer cancel()
		require.NoError(t, a.Run(ctx))
	})
	require.EqualValues(t, 1, asked.Load())
}

// TestStripPod checks that the informer keeps all of a pod that policies depend on.
func TestStripPod(t *testing.T) {
	var pod core.Pod
	require.NoError(t, yaml.Unmarshal([]byte(`
metadata: {name: web, namespace: shop, uid: u, labels: {app: web}, annotations: {kubernetes.io/config.mirror: static}}
spec:
  containers: [{name: web, ports: [{name: http, containerPort: 80, protocol: TCP}]}]
  initContainers: [{name: sidecar, ports: [{name: metrics, containerPort: 9090, protocol: TCP}]}]
status:
  podIP: 10.32.0.1
  podIPs: [{ip: 10.32.0.1}, {ip: 'fd00::1'}]
  hostIP: 192.0.2.1
  hostIPs: [{ip: 192.0.2.1}, {ip: '2001:db8::1'}]
  startTime: '2026-01-01T00:00:00Z'
  conditions: [{type: Ready, status: 'True'}, {type: PodReadyToStartContainers, status: 'True', lastTransitionTime: '2026-01-03T00:00:00Z'}]
`), &pod))
	small, err := stripPod(&pod)
	require.NoError(t, err)
	require.Equal(t, kube.Pod(&pod), kube.Pod(small.(*core.Pod)))
	require.Equal(t, 3, kube.Pod(&pod).Since.Day())
}

// filter accepts all rules.
type filter struct{}

func (filter) Apply(acl.Update) error                              { return nil }
func (filter) Check() error                                        { return nil }
func (filter) Disconnect(func(allow.Connection) bool) (int, error) { return 0, nil }
func (filter) Unlogged() uint64                                    { return 0 }

// server is an API server with one namespace, one pod and one policy. Its watches end after each event, or with an error.
type server struct {
	mu       sync.Mutex
	policies []string
	refuse   []int // status codes of the next requests
	changed  chan struct{}

	crd             string // the version of ClusterNetworkPolicy, if it is installed
	forbidden       bool
	clusterPolicies []string
}

func (s *server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodGet { // the condition of the node, which does not exist
		w.WriteHeader(http.StatusNotFound)
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.refuse) > 0 {
		w.WriteHeader(s.refuse[0])
		s.refuse = s.refuse[1:]
		return
	}
	if strings.HasPrefix(r.URL.Path, "/apis/"+policyGroup) {
		s.serveClusterPolicies(w, r)
		return
	}
	if !strings.HasPrefix(r.Header.Get("Accept"), "application/vnd.kubernetes.protobuf,") { // large clusters cost much otherwise
		w.WriteHeader(http.StatusNotAcceptable)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	if r.URL.Query().Get("sendInitialEvents") != "" { // as older servers
		w.WriteHeader(http.StatusBadRequest)
		return
	}
	if r.URL.Query().Get("watch") != "" {
		s.mu.Unlock()
		select {
		case <-s.changed:
		case <-r.Context().Done():
		}
		s.mu.Lock()
		_, _ = fmt.Fprintln(w, `{"type":"ERROR","object":{"kind":"Status","apiVersion":"v1","status":"Failure","code":410,"reason":"Expired"}}`)
		return
	}
	head, items := "", ""
	switch filepath.Base(r.URL.Path) {
	case "namespaces":
		head, items = `"kind":"NamespaceList","apiVersion":"v1"`, `{"metadata":{"name":"shop"}}`
	case "nodes":
		head = `"kind":"NodeList","apiVersion":"v1"`
	case "pods":
		head, items = `"kind":"PodList","apiVersion":"v1"`, `{"metadata":{"name":"web","namespace":"shop"},"status":{"podIP":"10.32.0.5"}}`
	case "networkpolicies":
		head, items = `"kind":"NetworkPolicyList","apiVersion":"networking.k8s.io/v1"`, strings.Join(s.policies, ",")
	}
	_, _ = fmt.Fprintf(w, `{%s,"metadata":{"resourceVersion":"1"},"items":[%s]}`, head, items)
}

// TestPolicies follows an API server that refuses some requests and forgets its events. The pod stays isolated all the time.
func TestPolicies(t *testing.T) {
	deny, err := json.Marshal(map[string]any{"metadata": map[string]string{"name": "deny", "namespace": "shop"}, "spec": map[string]any{"podSelector": map[string]any{}}})
	require.NoError(t, err)
	s := &server{policies: []string{string(deny)}, refuse: []int{http.StatusTooManyRequests, http.StatusInternalServerError}, changed: make(chan struct{})}
	api := httptest.NewServer(s)
	defer api.Close()
	a, err := New(Config{Node: "n1", Control: "/none", API: &rest.Config{Host: api.URL}})
	require.NoError(t, err)
	e, err := enforce.New(enforce.Config{Filter: filter{}})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel() // before the server, which waits for the end of all watches
	done := make(chan error, 1)
	go func() { done <- a.Policies(ctx, e) }()
	require.Eventually(t, func() bool { return e.Status().Synced }, time.Minute, 10*time.Millisecond)
	denied := func() bool {
		c := policy.Connection{Source: netip.MustParseAddr("192.0.2.1"), Destination: netip.MustParseAddr("10.32.0.5"), Protocol: policy.TCP, Port: 80}
		return strings.HasPrefix(e.Decide(c).String(), "denied")
	}
	require.True(t, denied())
	s.mu.Lock()
	s.policies = nil
	s.mu.Unlock()
	close(s.changed)
	require.Eventually(t, func() bool { return !denied() }, time.Minute, 10*time.Millisecond, "it is listed again")
	cancel()
	require.NoError(t, <-done)
}
