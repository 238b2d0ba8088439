package security

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/base/group"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

// A testHost is a peer whose records survive restarts.
type testHost struct {
	t      *testing.T
	config mesh.Config
	stored []byte

	router *mesh.Router
	finder *absentFinder
	stop   func()
}

func (h *testHost) Load(_ string, v any) (bool, error) {
	if h.stored == nil {
		return false, nil
	}
	return true, json.Unmarshal(h.stored, v)
}

func (h *testHost) Save(_ string, v any) (err error) {
	h.stored, err = json.Marshal(v)
	return err
}

// addHost starts a host that dials the hosts 1 and 2. The last byte of its name is also the last byte of its address.
func addHost(t *testing.T, n *meshtest.Network, name peer.Name, nickname string) *testHost {
	addr := netip.AddrFrom4([4]byte{10, 0, 0, byte(name)})
	h := &testHost{t: t, config: mesh.Config{
		Name: name, Nickname: nickname, Leaf: nickname == "laptop", Targets: []string{"10.0.0.1", "10.0.0.2"},
		Listen: netip.AddrPortFrom(addr, mesh.DefaultPort), Network: n.Host(addr),
	}}
	h.start()
	return h
}

func (h *testHost) start() {
	router, err := mesh.New(h.config)
	require.NoError(h.t, err)
	hosts := loadHostLog(h.config.Name, h, slog.New(slog.DiscardHandler))
	finder, err := newAbsentFinder(router, hosts)
	require.NoError(h.t, err)

	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { hosts.follow(router.WatchPeers(ctx)) })
	for _, run := range []func(context.Context) error{router.Run, finder.calls.Run, hosts.keepStored} {
		running.Go(func() { _ = run(ctx) })
	}
	group.New(ctx).Every(clockInterval, hosts.readClock)

	h.router = router
	h.finder = finder
	h.stop = func() {
		cancel()
		running.Wait()
	}
	h.t.Cleanup(h.stop)
	time.Sleep(time.Minute)
}

// absent returns the nicknames of the absent hosts, once the mesh has settled.
func (h *testHost) absent() (nicknames []string) {
	time.Sleep(2 * time.Minute)
	hosts, err := h.finder.list(h.t.Context())
	require.NoError(h.t, err)
	for _, host := range hosts {
		nicknames = append(nicknames, host.Nickname)
	}
	return nicknames
}

func TestAbsentHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := meshtest.NewNetwork(time.Millisecond)
		a, b := addHost(t, n, 1, "a"), addHost(t, n, 2, "b")
		laptop, leaver, dead := addHost(t, n, 3, "laptop"), addHost(t, n, 4, "leaver"), addHost(t, n, 5, "dead")
		station := addHost(t, n, peer.StationName(6), "station")
		require.Empty(t, a.absent())

		// b misses the departure, so it has only an older record of that host.
		b.stop()
		require.NoError(t, leaver.router.Leave(t.Context()))
		laptop.stop()
		dead.stop()
		station.stop()
		require.Equal(t, []string{"b", "laptop", "dead"}, a.absent())

		a.stop()
		a.start()
		b.start()
		newcomer := addHost(t, n, 7, "newcomer")
		for _, h := range []*testHost{a, b, newcomer} {
			require.Equal(t, []string{"laptop", "dead"}, h.absent(), h.config.Nickname)
		}

		newcomer.finder.hosts.retire(newcomer.finder.find(t.Context(), "dead")...)
		require.Equal(t, []string{"laptop"}, a.absent(), "a removal on one host counts on all hosts")

		dead.start()
		laptop.start()
		require.Empty(t, a.absent())
		dead.stop()
		require.Equal(t, []string{"dead"}, a.absent(), "a removed host that has returned counts again")
	})
}

// noteEvent passes an event to a log, and lets a minute pass.
func noteEvent(l *hostLog, kind mesh.PeerEventKind, name peer.Name, leaf bool) {
	e := mesh.PeerEvent{Kind: kind}
	e.Peer.Name = name
	e.Peer.Leaf = leaf
	l.follow(func(yield func(mesh.PeerEvent) bool) { yield(e) })
	time.Sleep(time.Minute)
}

// A laptop notices only after its night that a host has gone. A record with that time would overrule the
// records of the peers that have seen the host leave.
func TestFailuresAfterSleepAreDatedBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const first, second, visitor, server = peer.Name(2), peer.Name(3), peer.Name(4), peer.Name(5)
		l := loadHostLog(1, &testHost{}, slog.New(slog.DiscardHandler))
		for _, name := range []peer.Name{first, second, server} {
			noteEvent(l, mesh.PeerJoined, name, false)
		}

		evening := time.Now()
		time.Sleep(12 * time.Hour) // nothing reads the clock, as in a suspended process
		morning := time.Now()
		group.New(t.Context()).Every(clockInterval, l.readClock)

		noteEvent(l, mesh.PeerJoined, visitor, false)
		for _, name := range []peer.Name{first, second, visitor} {
			noteEvent(l, mesh.PeerFailed, name, false)
			l.save()
		}

		time.Sleep(time.Hour)
		later := time.Now()
		noteEvent(l, mesh.PeerFailed, server, false)

		hosts := l.snapshot()
		require.WithinDuration(t, evening, hosts[first].Seen, clockInterval)
		require.WithinDuration(t, evening, hosts[second].Seen, clockInterval)
		require.WithinDuration(t, morning, hosts[visitor].Seen, 0)
		require.WithinDuration(t, later, hosts[server].Seen, 0)
	})
}

func TestHostLogIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := loadHostLog(1, &testHost{}, slog.New(slog.DiscardHandler))

		const server, laptop, replaced = peer.Name(2), peer.Name(3), peer.Name(4)
		noteEvent(l, mesh.PeerJoined, server, false)
		noteEvent(l, mesh.PeerFailed, laptop, true)
		for i := range peer.Name(maxAbsent) {
			noteEvent(l, mesh.PeerFailed, replaced+i, false)
		}
		hosts := l.snapshot()
		require.Len(t, hosts, maxAbsent+1)
		require.Contains(t, hosts, laptop)
		require.NotContains(t, hosts, replaced)

		time.Sleep(hostHorizon)
		hosts = l.snapshot()
		require.Len(t, hosts, 1)
		require.Contains(t, hosts, server)
	})
}
