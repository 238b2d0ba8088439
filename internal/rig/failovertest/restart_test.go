package failovertest

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/record"
	"github.com/overweave/overweave/mesh/vswitch"
)

// downtime is how long a simulated daemon takes from its stop to its start.
const downtime = 100 * time.Millisecond

// keptPort is one daemon's handle on a port that outlives the daemon, like a TAP device in systemd's
// descriptor store.
type keptPort struct {
	*overlaytest.Port
	queue  chan []byte // from the containers
	closed chan struct{}
	once   sync.Once
}

func (p *keptPort) Read(bufs [][]byte, sizes []int) (int, error) {
	select {
	case <-p.closed:
		return 0, net.ErrClosed
	default:
	}
	select {
	case <-p.closed:
		return 0, net.ErrClosed
	case frame := <-p.queue:
		sizes[0] = copy(bufs[0], frame)
		return 1, nil
	}
}

func (p *keptPort) Write(frames [][]byte) error {
	select {
	case <-p.closed:
		return net.ErrClosed
	default:
		return p.Port.Write(frames)
	}
}

func (p *keptPort) Requeue(frames [][]byte) error {
	for _, f := range frames {
		p.queue <- f
	}
	return nil
}

func (p *keptPort) Close() error {
	p.once.Do(func() { close(p.closed) })
	return nil
}

// restartCluster is a cluster whose hosts keep their ports. Every container sends a numbered frame to every
// other container every 10 ms.
type restartCluster struct {
	*cluster
	ports   map[int]*keptPort
	sending sync.WaitGroup
	quiet   chan struct{} // stops the senders

	mu      sync.Mutex
	pending map[string]time.Time // when the frames that have not arrived were sent
	twice   int
	longest time.Duration
}

// A layout describes a cluster of three hosts.
type layout struct {
	name      string
	password  string
	relayed   bool // hosts 1 and 2 cannot connect to each other
	noUDP     bool // nor can they open a direct path
	withPorts bool // see cluster.withPorts
	advertise bool // see cluster.advertise
}

var encrypted = layout{name: "encrypted", password: simulationPassword}

func newRestartCluster(t *testing.T, l layout) *restartCluster {
	const size = 3
	c := &restartCluster{cluster: newEmptyCluster(t, l.relayed), ports: map[int]*keptPort{}, quiet: make(chan struct{}), pending: map[string]time.Time{}}
	c.password = l.password
	c.withPorts = l.withPorts
	c.advertise = l.advertise
	if l.noUDP {
		c.dropUDP(between)
	}
	for n := 1; n <= size; n++ {
		c.ports[n] = &keptPort{Port: overlaytest.NewPort("kept"), queue: make(chan []byte, 4096)}
	}
	for n := 1; n <= size; n++ {
		c.launch(n, nil)
		go c.receive(n)
	}
	time.Sleep(10 * time.Second)
	for n := 1; n <= size; n++ {
		c.ports[n].queue <- append(bytes.Repeat([]byte{0xff}, 6), numbered(n, 0, 0)[6:]...)
	}
	time.Sleep(time.Second)
	c.sending.Go(c.send)
	t.Cleanup(c.silence)
	time.Sleep(time.Second)
	return c
}

// launch starts a daemon. The first host has no targets, and every other host lists all hosts.
func (c *restartCluster) launch(n int, state record.Store) {
	kept := c.ports[n]
	spec := hostSpec{port: &keptPort{Port: kept.Port, queue: kept.queue, closed: make(chan struct{})}, resume: state}
	for other := 1; other <= len(c.ports) && n != 1; other++ {
		if other != n {
			spec.targets = append(spec.targets, other)
		}
	}
	c.startWith(n, spec)
}

func numbered(from, to int, number uint64) []byte {
	return binary.BigEndian.AppendUint64([]byte{2, 1, 0, 0, 0, byte(to), 2, 1, 0, 0, 0, byte(from), 0x88, 0xb6}, number)
}

func (c *restartCluster) send() {
	for number := uint64(1); ; number++ {
		select {
		case <-c.quiet:
			return
		case <-time.After(10 * time.Millisecond):
		}
		for from, port := range c.ports {
			for to := range c.ports {
				if frame := numbered(from, to, number); from != to {
					c.mu.Lock()
					c.pending[string(frame)] = time.Now()
					c.mu.Unlock()
					port.queue <- frame
				}
			}
		}
	}
}

func (c *restartCluster) receive(n int) {
	for {
		select {
		case <-c.t.Context().Done():
			return
		case frame := <-c.ports[n].Written():
			if int(frame[5]) == n && frame[13] == 0xb6 {
				c.arrived(string(frame))
			}
		}
	}
}

func (c *restartCluster) arrived(frame string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	sent, first := c.pending[frame]
	if !first {
		c.twice++
		return
	}
	delete(c.pending, frame)
	c.longest = max(c.longest, time.Since(sent))
}

func (c *restartCluster) silence() {
	select {
	case <-c.quiet:
	default:
		close(c.quiet)
	}
	c.sending.Wait()
}

// stop stops a daemon in order, and returns the state for its next run.
func (c *restartCluster) stop(h *clusterHost) record.Store {
	defer h.stop()
	h.router.PrepareRestart(c.t.Context())
	return h.store
}

// restart restarts some daemons, each after a random delay of less than spread.
func (c *restartCluster) restart(spread time.Duration, hosts ...int) {
	var restarting sync.WaitGroup
	var launching sync.Mutex
	running := maps.Clone(c.hosts)
	for _, n := range hosts {
		restarting.Go(func() {
			time.Sleep(rand.N(spread))
			state := c.stop(running[n])
			time.Sleep(downtime)
			launching.Lock()
			defer launching.Unlock()
			c.launch(n, state)
		})
	}
	restarting.Wait()
}

// requireNoLoss stops the traffic, and checks that every frame has arrived once and in time.
func (c *restartCluster) requireNoLoss(limit time.Duration) {
	time.Sleep(time.Second)
	c.silence()
	time.Sleep(time.Second)
	c.mu.Lock()
	defer c.mu.Unlock()
	var lost []string
	for frame, sent := range c.pending {
		lost = append(lost, fmt.Sprintf("%s from %d to %d", sent.Format("05.000"), frame[11], frame[5]))
	}
	slices.Sort(lost)
	require.Empty(c.t, lost)
	require.Zero(c.t, c.twice, "duplicates")
	require.LessOrEqual(c.t, c.longest, limit)
	c.t.Log("longest delay:", c.longest)
}

func TestRestartLosesNoFrame(t *testing.T) {
	for _, l := range []layout{
		encrypted,
		{name: "unencrypted"},
		{name: "advertised", password: simulationPassword, advertise: true},
		{name: "relayed", password: simulationPassword, relayed: true, noUDP: true},
		{name: "through NAT", password: simulationPassword, relayed: true},
	} {
		limit := downtime + 50*time.Millisecond
		if l.relayed { // the routes have to spread, and the session needs a new key
			limit = downtime + 400*time.Millisecond
		}
		t.Run(l.name+"/in turn", func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newRestartCluster(t, l)
				for _, n := range []int{1, 2, 3, 3, 1} {
					c.restart(10*time.Millisecond, n)
					time.Sleep(500 * time.Millisecond)
				}
				c.requireNoLoss(limit)
			})
		})
		if l.relayed && !l.noUDP {
			continue // while the relay is down, an announcement cannot reach the other end of a direct path
		}
		for _, spread := range labtest.Size(t, []time.Duration{downtime}, []time.Duration{1, 5 * time.Millisecond, downtime}) {
			t.Run(fmt.Sprintf("%s/within %v", l.name, spread), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := newRestartCluster(t, l)
					c.restart(spread, 1, 2, 3)
					c.requireNoLoss(limit + spread)
				})
			})
		}
	}
}

// Closing a duplicate connection loses frames only now and then, so this test looks at the connections.
func TestRestartOpensNoDuplicateConnection(t *testing.T) {
	for _, l := range []layout{
		{name: "advertised", advertise: true},
		{name: "with ports", withPorts: true},
		{name: "advertised, with ports", advertise: true, withPorts: true},
	} {
		t.Run(l.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newRestartCluster(t, l)
				c.silence()

				for _, n := range []int{2, 3} {
					c.restart(time.Millisecond, n)
					time.Sleep(2 * vswitch.RestartTimeout)

					status := c.hosts[n].router.Status()
					require.Len(t, status.Connections, 2)
					require.Empty(t, status.Ended)
				}
			})
		})
	}
}

func TestRestartOfRelayUsesAnotherRelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 4, true)
		p := c.ping(10*time.Millisecond, 84)
		go func() {
			c.hosts[3].router.PrepareRestart(t.Context())
			c.hosts[3].stop()
		}()
		require.LessOrEqual(t, p.gap(10*time.Second), 15*time.Millisecond)
	})
}

// An announcement must not delay failover, and what waits for the peer must not wait for ever.
func TestAnnouncedShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newRestartCluster(t, encrypted)
		one, two := c.hosts[1].sw, c.hosts[2].sw.Forwarder().Self()
		container := overlay.MAC(numbered(1, 2, 0))
		c.stop(c.hosts[2])
		require.False(t, one.Forwarder().Reachable(two))

		time.Sleep(vswitch.RestartTimeout - time.Second)
		require.Equal(t, vswitch.DropRestarting, one.Forwarder().Outbound(container).Drop)
		require.Zero(t, one.Status().Drops["restarting"])

		time.Sleep(2 * time.Second)
		_, known := one.Forwarder().Station(container)
		require.False(t, known)
		require.InDelta(t, 500, one.Status().Drops["restarting"], 2)
	})
}

func TestRestartHoldsBroadcastsFromThePort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, false)
		state := c.hosts[1].store
		require.True(t, c.hosts[1].router.PrepareRestart(t.Context()))
		c.hosts[1].stop()
		port, frame := overlaytest.NewPort("test"), append(bytes.Repeat([]byte{0xff}, 6), numbered(1, 0, 1)[6:]...)
		require.NoError(t, port.Inject(frame))
		c.startWith(1, hostSpec{port: port, targets: []int{2, 3}, resume: state})
		time.Sleep(300 * time.Millisecond)
		for _, n := range []int{2, 3} {
			written := c.hosts[n].port.Written()
			require.Len(t, written, 1)
			require.Equal(t, frame, <-written)
		}
	})
}

// A peer that does not support the announcement neither receives it nor delays the stop.
func TestRestartBesideWeaveNetPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, false, 2)
		p := c.ping(20*time.Millisecond, 84)
		began := time.Now()
		state := c.hosts[1].store
		require.True(t, c.hosts[1].router.PrepareRestart(t.Context()))
		require.Less(t, time.Since(began), 20*time.Millisecond)
		require.Zero(t, c.hosts[2].router.Status().UnknownTags)
		c.hosts[1].stop()
		c.startWith(1, hostSpec{port: overlaytest.NewPort("test"), targets: []int{2, 3}, resume: state})
		p.gap(100 * time.Millisecond)
		require.Equal(t, "established", c.conn(1, 2).State)
	})
}

// A peer's announcement can arrive after the switch has decided to send a frame there, and before it has chosen the link.
func TestAnnouncementDuringDecision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newRestartCluster(t, encrypted)
		decided := make(chan struct{})
		stall := sync.OnceFunc(func() {
			close(decided)
			time.Sleep(20 * time.Millisecond)
		})
		sender := c.hosts[1].sw
		defer sender.Observe(func(f *overlay.Frame, d vswitch.Decision) {
			if d.Hop != 0 && f.Data[5] == 2 {
				stall()
			}
		})()
		<-decided
		c.restart(time.Millisecond, 2)
		c.requireNoLoss(downtime + 50*time.Millisecond)
	})
}
