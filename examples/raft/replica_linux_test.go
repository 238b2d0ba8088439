package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh"
)

// testConfig returns the configuration that the command would use for replica i, without logging.
func testConfig(t testing.TB, i int, listen netip.AddrPort) config {
	args := fmt.Sprintf("-id kv-%d -listen %s %s:%d", i, listen, dnsName, port)
	c, err := parseConfig(strings.Fields(args), "a long enough password")
	require.NoError(t, err)
	c.mesh.Log = nil
	c.raft.LogOutput = io.Discard
	return c
}

func eventually(t testing.TB, what string, condition func() bool) {
	t.Helper()
	require.Eventually(t, condition, 40*time.Second, 5*time.Millisecond, what)
}

// fullyConnected reports whether a replica has a connection to both other replicas.
func fullyConnected(router *mesh.Router) bool {
	established := 0
	for _, c := range router.Status().Connections {
		if c.State == "established" {
			established++
		}
	}
	return established == 2
}

// A process is a running replica.
type process struct {
	*replica
	url  string
	stop func()
}

// request returns the status and the body of the response, or 0 and an error message.
func (p *process) request(method, key, value string) (status int, body string) {
	req, err := http.NewRequest(method, p.url+key, strings.NewReader(value))
	if err != nil {
		return 0, err.Error()
	}
	response, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0, err.Error()
	}
	defer response.Body.Close()

	data, err := io.ReadAll(response.Body)
	if err != nil {
		return 0, err.Error()
	}
	return response.StatusCode, string(data)
}

// put sets a key to its own name, and reports whether the write was acknowledged.
func (p *process) put(key string) bool {
	status, _ := p.request(http.MethodPut, key, key)
	return status == http.StatusNoContent
}

// has reports whether the replica's own store has the result of put.
func (p *process) has(key string) bool {
	_, value := p.request(http.MethodGet, key+"?stale", "")
	return value == key
}

type cluster struct {
	t        *testing.T
	dir      string
	network  *network
	replicas [3]*process
}

func newCluster(t *testing.T) *cluster {
	return &cluster{t: t, dir: t.TempDir(), network: newNetwork()}
}

// start starts replicas, each at a new IP address.
func (c *cluster) start(indexes ...int) {
	for _, i := range indexes {
		cfg := testConfig(c.t, i, c.network.assign(i))
		cfg.dir = c.dir
		cfg.mesh.Network = c.network
		cfg.raft.TrailingLogs = 0 // a replica that has missed a snapshot cannot catch up from the log

		var err error
		cfg.mesh.Listener, err = c.network.Listen(c.t.Context(), cfg.mesh.Listen)
		require.NoError(c.t, err)
		clients, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(c.t, err)
		r, err := openReplica(cfg)
		require.NoError(c.t, err)

		ctx, cancel := context.WithCancel(c.t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { assert.NoError(c.t, r.run(ctx, clients)) })
		stop := func() {
			cancel()
			wg.Wait()
		}
		c.t.Cleanup(stop)
		c.replicas[i] = &process{replica: r, url: "http://" + clients.Addr().String() + "/", stop: stop}
	}
}

// leader waits for a leader, and returns its index.
func (c *cluster) leader() (i int) {
	eventually(c.t, "a leader is elected", func() bool {
		i = slices.IndexFunc(c.replicas[:], func(p *process) bool { return p.raft.State() == raft.Leader })
		return i >= 0
	})
	return i
}

// TestCutLink cuts the link between the leader and a follower while clients write to all replicas.
func TestCutLink(t *testing.T) {
	t.Parallel()
	for _, f := range []fault{silent, reset} {
		t.Run(string(f), func(t *testing.T) {
			t.Parallel()
			c := newCluster(t)
			c.start(0, 1, 2)
			for _, p := range c.replicas {
				eventually(t, "the replica is ready", func() bool { return fullyConnected(p.router) && p.put("ready") })
			}

			var writers [3]*writer
			for i, p := range c.replicas {
				writers[i] = startWriter(t, p, fmt.Sprint("writer", i))
				writers[i].awaitProgress(t)
			}

			leader := c.leader()
			follower := (leader + 1) % 3
			require.NotZero(t, c.network.cut(leader, follower, f))

			var acknowledged []string
			for _, i := range []int{follower, leader, (leader + 2) % 3} {
				writers[i].awaitProgress(t)
				acknowledged = append(acknowledged, writers[i].stop()...)
			}

			eventually(t, "the follower forwards a write", func() bool { return c.replicas[follower].put("last") })
			for i, p := range c.replicas {
				eventually(t, "the replica catches up", func() bool { return p.has("last") })
				for _, key := range acknowledged {
					require.True(t, p.has(key), "replica %d has lost %s", i, key)
				}
			}

			// On a busy machine, Raft may have elected the third replica, which needs no relay.
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			_, err := c.replicas[leader].router.Dial(ctx, c.replicas[follower].router.Self().Name, raftService)
			require.NoError(t, err)
		})
	}
}

// A writer is a client that keeps writing new keys to one replica.
type writer struct {
	count atomic.Int64                   // of acknowledged writes
	stop  func() (acknowledged []string) // returns the keys
}

func startWriter(t *testing.T, p *process, prefix string) *writer {
	ctx, cancel := context.WithCancel(t.Context())
	result := make(chan []string, 1)
	w := &writer{stop: func() []string {
		cancel()
		return <-result
	}}

	go func() {
		var keys []string
		for i := 0; ctx.Err() == nil; i++ {
			if key := fmt.Sprint(prefix, "-", i); p.put(key) {
				keys = append(keys, key)
				w.count.Add(1)
			}
		}
		result <- keys
	}()
	return w
}

func (w *writer) awaitProgress(t *testing.T) {
	t.Helper()
	want := w.count.Load() + 20
	eventually(t, "writes are acknowledged", func() bool { return w.count.Load() >= want })
}

// TestRestartAtNewAddress restarts a follower that has missed a snapshot, and then the whole cluster.
func TestRestartAtNewAddress(t *testing.T) {
	t.Parallel()
	const binaryKey = "%ff"
	c := newCluster(t)
	c.start(0, 1, 2)
	i := c.leader()
	leader, follower := c.replicas[i], (i+1)%3

	c.replicas[follower].stop()
	eventually(t, "two replicas accept writes", func() bool { return leader.put(binaryKey) && leader.put("deleted") })
	eventually(t, "the writes are applied", func() bool { return leader.has("deleted") })
	require.NoError(t, leader.raft.Snapshot().Error())

	c.start(follower)
	eventually(t, "the follower gets the snapshot", func() bool { return c.replicas[follower].has(binaryKey) })
	eventually(t, "the follower forwards a deletion", func() bool {
		status, _ := c.replicas[follower].request(http.MethodDelete, "deleted", "")
		return status == http.StatusNoContent
	})

	for _, p := range c.replicas {
		p.stop()
	}
	c.start(0, 1, 2)
	for _, p := range c.replicas {
		var status int
		eventually(t, "the replica serves reads", func() bool {
			status, _ = p.request(http.MethodGet, "deleted", "")
			return status < http.StatusInternalServerError
		})
		require.Equal(t, http.StatusNotFound, status)
		eventually(t, "the replica replays its log", func() bool { return p.has(binaryKey) })
	}
}

func TestBootstrapNeedsMajority(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	c.start(0)
	first := c.replicas[0]
	eventually(t, "an election starts", func() bool { return first.raft.State() == raft.Candidate })
	require.False(t, first.put("key"))

	c.start(2)
	eventually(t, "two replicas accept writes", func() bool { return first.put("key") })
}

func TestParseConfig(t *testing.T) {
	c, err := parseConfig([]string{"-id", "b", "-replicas", "c, a,b"}, "secret")
	require.NoError(t, err)
	require.Equal(t, []raft.ServerID{"a", "b", "c"}, c.replicas)

	_, err = parseConfig([]string{"-id", "kv-3"}, "secret")
	require.EqualError(t, err, `invalid -id "kv-3" (valid: kv-0,kv-1,kv-2)`)
	_, err = parseConfig([]string{"-id", "kv-0"}, "")
	require.ErrorContains(t, err, "KV_PASSWORD")
}
