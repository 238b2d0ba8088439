package topology_test

import (
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"maps"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/daemonrpc"
	"github.com/overweave/overweave/examples/weaver/internal/topology"
	"github.com/overweave/overweave/examples/weaver/internal/traffic"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
	"github.com/overweave/overweave/mesh/vswitch"
)

// TestCollector watches three hosts: one that changes and leaves, and one that does not describe itself.
func TestCollector(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		bus := gossiptest.New(gossiptest.Config{})
		nodes := map[peer.Name]*gossiptest.Node{}
		services := map[peer.Name]*daemonrpc.Service{}
		var mtu atomic.Int64
		mtu.Store(1000)
		for _, m := range []gossip.Member{{Name: 1}, {Name: 2, Nickname: "b"}, {Name: 3, Nickname: "old"}} {
			nodes[m.Name] = bus.Node(m)
			if m.Name == 3 {
				continue
			}
			s, err := daemonrpc.New(nodes[m.Name])
			require.NoError(t, err)
			services[m.Name] = s
			rpc.Handle(s.Service, topology.Method, func(context.Context, peer.Name, struct{}) (any, error) {
				return topology.Host{Peer: m.Name, Nickname: m.Nickname, MTU: int(mtu.Load())}, nil
			})
		}
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 4)
		for _, run := range []func(context.Context) error{bus.Run, services[1].Run, services[2].Run} {
			go func() { ended <- run(ctx) }()
		}
		c := topology.NewCollector(nodes[1], services[1], func() []mesh.PeerStatus {
			return []mesh.PeerStatus{{Name: 3, Connections: []mesh.PeerConnection{{Name: 2, Established: true}}}}
		})
		var mu sync.Mutex // guards hosts and updates
		hosts := map[peer.Name]topology.Host{}
		updates := 0
		present := func() (map[peer.Name]topology.Host, int) {
			mu.Lock()
			defer mu.Unlock()
			return maps.Clone(hosts), updates
		}
		go func() {
			ended <- c.Watch(ctx, func(u topology.Update) error {
				mu.Lock()
				defer mu.Unlock()
				updates++
				for _, raw := range u.Hosts {
					var h topology.Host
					require.NoError(t, json.Unmarshal(raw, &h))
					hosts[h.Peer] = h
				}
				for _, name := range u.Gone {
					delete(hosts, name)
				}
				return nil
			})
		}()
		time.Sleep(time.Minute)
		synctest.Wait()
		known, before := present()
		require.Len(t, known, 3)
		require.Contains(t, known[3].Silent, "cannot report")
		require.Equal(t, []topology.Link{{Peer: 2, Works: true}}, known[3].Links)
		time.Sleep(time.Minute)
		synctest.Wait()
		_, now := present()
		require.Equal(t, before, now, "nothing has changed")
		mtu.Store(2000)
		time.Sleep(2 * topology.MinInterval)
		synctest.Wait()
		known, _ = present()
		require.Equal(t, 2000, known[2].MTU)
		nodes[2].Crash()
		time.Sleep(time.Minute)
		synctest.Wait()
		known, _ = present()
		require.Len(t, known, 2)
		cancel()
		for range cap(ended) {
			<-ended
		}
	})
}

// TestCollectorFollowsOutages checks how often hosts are asked: the local host every MinInterval even in a
// large mesh, and a host behind a failed path without the pause that applies to Weave Net.
func TestCollectorFollowsOutages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const self, cutOff, size = 1, 2, 100
		bus := gossiptest.New(gossiptest.Config{})
		node := bus.Node(gossip.Member{Name: self})
		for name := peer.Name(cutOff); name <= size; name++ {
			bus.Node(gossip.Member{Name: name}) // never answers
		}
		service, err := daemonrpc.New(node)
		require.NoError(t, err)
		var askedSelf, timeouts, otherTimeouts atomic.Int64
		rpc.Handle(service.Service, topology.Method, func(context.Context, peer.Name, struct{}) (any, error) {
			askedSelf.Add(1)
			return topology.Host{Peer: self}, nil
		})
		service.Outage = func(name peer.Name) string {
			switch name {
			case cutOff:
				timeouts.Add(1)
				return "it is unreachable"
			case cutOff + 1:
				otherTimeouts.Add(1)
			}
			return ""
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var running sync.WaitGroup
		running.Go(func() { _ = bus.Run(ctx) })
		running.Go(func() { _ = service.Run(ctx) })
		c := topology.NewCollector(node, service, func() []mesh.PeerStatus { return nil })
		_ = c.Watch(ctx, func(topology.Update) error { return nil })
		running.Wait()
		require.GreaterOrEqual(t, askedSelf.Load(), int64(time.Minute/topology.MinInterval)-1)
		require.Greater(t, timeouts.Load(), 3*otherTimeouts.Load())
	})
}

// pausingBus calls a function in the first call of Members.
type pausingBus struct {
	gossip.Bus
	pause func()
	once  sync.Once
}

func (b *pausingBus) Members() []gossip.Member {
	b.once.Do(b.pause)
	return b.Bus.Members()
}

// TestReload closes the last page while hosts are about to be asked. The next page must get them.
func TestReload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: 1})
		service, err := daemonrpc.New(node)
		require.NoError(t, err)
		rpc.Handle(service.Service, topology.Method, func(context.Context, peer.Name, struct{}) (any, error) { return topology.Host{Peer: 1}, nil })
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		c := topology.NewCollector(&pausingBus{Bus: node, pause: func() { cancel(); <-ended }}, service, nil)
		go func() { ended <- c.Watch(ctx, func(topology.Update) error { return nil }) }()
		synctest.Wait()
		ctx, cancel = context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.ErrorIs(t, c.Watch(ctx, func(topology.Update) error { return io.EOF }), io.EOF)
	})
}

func TestDescribe(t *testing.T) {
	d := topology.NewDescriber(traffic.NewTalks(slog.New(slog.DiscardHandler)))
	r := api.Report{Attachments: []api.Attachment{{ID: strings.Repeat("a", 64), Port: "lo", Addresses: []netip.Prefix{netip.MustParsePrefix("10.32.0.1/12")}}}}
	r.Router = mesh.Status{Name: 1, Nickname: "a", Connections: []mesh.ConnStatus{{
		Name: 2, Nickname: "b", State: "established", Encrypted: true,
		Link:  overlay.LinkStatus{Overlay: "sleeve2", Established: true, MTU: 1000, RTT: 1234567},
		Links: []overlay.LinkStatus{{Overlay: "fastdp2", Reason: "no\nanswer"}, {Overlay: "sleeve2"}},
	}}}
	r.Presence = []snapshot.PeerPresence{{Peer: 2, Nickname: "b", State: "present"}}
	r.Switch.Groups = []vswitch.GroupEntry{
		{Group: overlay.MAC{1, 0, 0x5e, 1, 2, 3}, Members: []peer.Name{1}}, {Group: overlay.MAC{1, 0, 0x5e, 1, 2, 4}, Members: []peer.Name{2}},
		{Group: overlay.MAC{0x33, 0x33, 0xff, 1, 2, 3}, Members: []peer.Name{1}},
	}
	now := time.Unix(1000, 0)
	d.Describe(now, r)
	link := &r.Router.Connections[0].Link
	link.Sent.Bytes, link.Received.Bytes, link.Received.Frames, link.Lost = 10000, 99000, 5, 1
	h := d.Describe(now.Add(10*time.Second), r)
	require.Equal(t, []topology.Link{{
		Peer: 2, Nickname: "b", Overlay: "sleeve2", Encrypted: true, Works: true, MTU: 1000, RTT: 1.2, Loss: 1,
		Reason: "fastdp2 is not in use: no; answer", Rate: traffic.Rate{Sent: 1000, Received: 9900},
	}}, h.Links)
	require.Equal(t, []string{"*.1.2.3"}, h.Groups)
	var out strings.Builder
	require.NoError(t, h.WriteRates(&out))
	require.Contains(t, out.String(), "b         sleeve2   8 kbit/s  79.2 kbit/s  1.0 %")
	require.Contains(t, out.String(), "aaaaaaaaaaaa  10.32.0.1")

	r.Attachments[0].Pod = &api.Pod{Namespace: "shop", Name: "web"}
	require.Equal(t, "shop/web", d.Describe(now.Add(20*time.Second), r).Containers[0].Label())
}

func TestDescribeCostlierPath(t *testing.T) {
	describe := func(jitter time.Duration) topology.Link {
		var r api.Report
		r.Router.Connections = []mesh.ConnStatus{{
			Name: 2, State: "established", Via: 3, Link: overlay.LinkStatus{Overlay: "sleeve2", Established: true, RTT: 30*time.Millisecond + jitter},
		}}
		r.Router.Peers = []mesh.PeerStatus{{Name: 3, Nickname: "hub"}}
		r.Presence = []snapshot.PeerPresence{{Peer: 2, State: "present"}}
		r.Switch.Paths = []vswitch.PathStatus{{
			Peer: 2, Reason: "costlier",
			Best:      vswitch.Path{Kind: "relay", Via: 3, RTT: 32*time.Millisecond + jitter},
			Alternate: vswitch.Path{Kind: "direct", RTT: 30*time.Millisecond + jitter, Loss: 0.19},
		}}
		return topology.NewDescriber(traffic.NewTalks(slog.New(slog.DiscardHandler))).Describe(time.Now(), r).Links[0]
	}

	l := describe(0)
	require.True(t, l.Works)
	require.Empty(t, l.Reason, "the page lists a reason as a problem")
	require.Contains(t, l.Detour, "relayed via")
	require.Equal(t, 32.0, l.RTT)
	require.Contains(t, l.Why, "the direct path (30 ms, 19 % loss) works")
	require.Equal(t, l, describe(300*time.Microsecond), "jitter does not refresh the page")
}
