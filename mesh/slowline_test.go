package mesh

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/peer"
)

// A sharedLine carries the data of all connections of a mesh, which take turns. It stands for a slow uplink
// as well as for a CPU that all peers share.
type sharedLine struct {
	written atomic.Int64 // bytes
	perByte atomic.Int64 // nanoseconds; zero for a line without a limit

	mu   sync.Mutex
	free time.Time
}

// readOverhead is what each read costs beyond its data, in bytes.
const readOverhead = 200

// setRate limits the line to so many bytes per second. Zero lifts the limit.
func (l *sharedLine) setRate(rate int64) {
	if rate == 0 {
		l.perByte.Store(0)
		return
	}
	l.perByte.Store(int64(time.Second) / rate)
}

// carry waits until the line has carried earlier data and then this data.
func (l *sharedLine) carry(bytes int) {
	cost := time.Duration(l.perByte.Load()) * time.Duration(bytes+readOverhead)
	if cost == 0 {
		return
	}

	l.mu.Lock()
	wait := max(0, time.Until(l.free)) + cost
	l.free = time.Now().Add(wait)
	l.mu.Unlock()

	time.Sleep(wait)
}

type lineHost struct {
	Network
	line *sharedLine
}

func (h lineHost) Dial(ctx context.Context, from netip.Addr, to netip.AddrPort) (net.Conn, error) {
	c, err := h.Network.Dial(ctx, from, to)
	if err != nil {
		return nil, err
	}
	return lineConn{c, h.line}, nil
}

func (h lineHost) Listen(ctx context.Context, at netip.AddrPort) (net.Listener, error) {
	l, err := h.Network.Listen(ctx, at)
	if err != nil {
		return nil, err
	}
	return lineListener{l, h.line}, nil
}

type lineListener struct {
	net.Listener
	line *sharedLine
}

func (l lineListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return lineConn{c, l.line}, nil
}

type lineConn struct {
	net.Conn
	line *sharedLine
}

func (c lineConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.line.carry(n)
	}
	return n, err
}

func (c lineConn) Write(b []byte) (int, error) {
	c.line.written.Add(int64(len(b)))
	return c.Conn.Write(b)
}

// A slowMesh is a company on a sharedLine, whose hosts all watch their peers.
type slowMesh struct {
	*company
	line sharedLine

	mu       sync.Mutex
	reporter map[peer.Name][]peer.Name // the peers that have reported each peer as failed
}

// startSlowMesh starts all hosts together. Host i dials host i/2.
func startSlowMesh(t *testing.T, size int, rate int64) *slowMesh {
	m := &slowMesh{company: newCompany(t, size), reporter: map[peer.Name][]peer.Name{}}
	m.line.setRate(rate)
	m.configure = func(i int, c *Config) {
		c.Network = lineHost{c.Network, &m.line}
		if i > 1 {
			c.Targets = []string{m.addrs[i/2].String()}
		}
	}

	for i := 1; i <= size; i++ {
		m.boot(i, nil)
		go m.recordFailures(m.routers[i])
	}

	t.Cleanup(func() { m.line.setRate(0) })
	return m
}

func (m *slowMesh) recordFailures(r *running) {
	for e := range r.WatchPeers(m.t.Context()) {
		if e.Kind == PeerFailed {
			m.mu.Lock()
			m.reporter[e.Peer.Name] = append(m.reporter[e.Peer.Name], r.cfg.Name)
			m.mu.Unlock()
		}
	}
}

// reported returns the peers that have been reported as failed, and how often. It leaves out the reports of one peer.
func (m *slowMesh) reported(ignored peer.Name) map[peer.Name]int {
	m.mu.Lock()
	defer m.mu.Unlock()

	counts := map[peer.Name]int{}
	for failed, reporters := range m.reporter {
		for _, reporter := range reporters {
			if reporter != ignored {
				counts[failed]++
			}
		}
	}
	return counts
}

// Sixty peers need about 3 MB to start, which is half a minute of the line. Their idle traffic takes a fifth of it.
const (
	slowPeers = 60
	slowRate  = 100_000
)

// Responses wait behind the topology, although no data plane reports congestion and all timers are punctual.
func TestStartOverSlowLineSettles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startSlowMesh(t, slowPeers, slowRate)
		time.Sleep(2 * time.Minute)

		require.Empty(t, m.reported(0))
		require.Less(t, m.line.written.Load(), int64(6_000_000))
		for _, r := range m.routers {
			require.Len(t, r.Peers(), slowPeers)
			require.Equal(t, m.routers[1].topo.Digest(), r.topo.Digest())
		}

		// The news of one failure fills the line again, without any warning.
		time.Sleep(30 * time.Second)
		m.uplink([]int{slowPeers}, m.Cut)
		time.Sleep(time.Minute)
		require.Equal(t, map[peer.Name]int{name(slowPeers): slowPeers - 1}, m.reported(name(slowPeers)))
	})
}

func TestPeerThatFreezesInSlowStartIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startSlowMesh(t, slowPeers, slowRate)
		time.Sleep(35 * time.Second) // the line is at its fullest

		m.uplink([]int{slowPeers}, m.Cut)
		time.Sleep(time.Minute)
		require.Contains(t, m.reported(name(slowPeers)), name(slowPeers))

		// The peer's last announcement may still be spreading. It revokes the verdicts, which are then repeated.
		time.Sleep(time.Minute)
		require.Len(t, m.reported(name(slowPeers)), 1)
		for i := 1; i < slowPeers; i++ {
			require.Len(t, m.routers[i].Peers(), slowPeers-1)
		}
	})
}

// Three hosts of a data centre have three more neighbours in an office, whose line is congested.
func TestSlowSiteDoesNotDelayDetectionElsewhere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		co, office := newCompany(t, 6), new(sharedLine)
		co.configure = func(i int, c *Config) {
			if i > 3 {
				c.Network = lineHost{c.Network, office}
			}
		}
		co.open()
		defer office.setRate(0)

		office.setRate(1200)
		for range 20 {
			for i := 4; i <= 6; i++ {
				go co.routers[1].Ping(t.Context(), name(i))
				go co.routers[2].Ping(t.Context(), name(i))
			}
			time.Sleep(time.Second)
		}
		late := co.routers[1].view.Load().neighbours[name(4)].Sample().Congestion(time.Now())
		require.Positive(t, late, "the office is not congested")

		co.uplink([]int{3}, co.Cut)
		time.Sleep(defaultFailureTimeout)
		for i := 1; i <= 2; i++ {
			require.False(t, slices.ContainsFunc(co.routers[i].Peers(), func(p Peer) bool { return p.Name == name(3) }))
		}
	})
}

// The responses to pings that were sent during an outage are very late, but show no congestion.
func TestOutageDoesNotDelayNextDetection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		co := newCompany(t, 4)
		co.open()

		co.uplink([]int{1}, co.Cut)
		time.Sleep(20 * time.Second)
		co.uplink([]int{1}, co.Heal)
		for len(co.routers[1].Peers()) < 4 {
			time.Sleep(100 * time.Millisecond)
		}
		time.Sleep(2 * time.Second)

		co.uplink([]int{4}, co.Cut)
		time.Sleep(defaultFailureTimeout)
		require.Len(t, co.routers[1].Peers(), 3)
	})
}
