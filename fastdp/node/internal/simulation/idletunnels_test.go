package simulation

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/internal/simhost"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
)

// This file tests the probes of kernel tunnels in a full mesh. Run its tests with -v for the figures.

const (
	restTime       = 40 * time.Second // until an unused tunnel is hardly probed
	streamInterval = 20 * time.Millisecond
)

// A fullMesh is a cluster without leaves. Each host has a container with the name "web".
type fullMesh struct {
	*leafSite
	boxes []*endpoint
}

// inFullMesh runs a test in each mode that has kernel tunnels. The first container has exchanged frames with all
// other containers, so their kernels forward further frames without an upcall. All tunnels are idle since then.
func inFullMesh(t *testing.T, name string, size int, test func(*fullMesh)) {
	for _, mode := range []hostnet.Mode{hostnet.ModeBridgedFastdp, hostnet.ModeBridgedVXLAN} {
		t.Run(name+"/"+string(mode), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				m := &fullMesh{leafSite: newLeafSite(t, leafLayout{size: size, mode: mode, noLeaf: true})}
				for _, h := range m.servers {
					m.boxes = append(m.boxes, m.run(h, node.Request{Names: []string{"web"}}))
				}

				m.greet()
				time.Sleep(restTime)
				test(m)
			})
		})
	}
}

func (m *fullMesh) greet() {
	for range 3 {
		for _, other := range m.boxes[1:] {
			m.send(m.boxes[0], other.MAC)
			m.send(other, m.boxes[0].MAC)
		}
		m.send(m.boxes[0], mDNS)
		time.Sleep(time.Second)
	}
}

func (m *fullMesh) send(from *endpoint, to overlay.MAC) *frame {
	f, data := m.s.traffic.newFrame(nil, from.MAC, to)
	from.Send(data)
	return f
}

// stream sends frames from the first container to an address for some time.
func (m *fullMesh) stream(to overlay.MAC, length time.Duration) (frames []*frame) {
	for range length / streamInterval {
		frames = append(frames, m.send(m.boxes[0], to))
		time.Sleep(streamInterval)
	}
	return frames
}

// outage sends a stream, and returns for how long its frames have failed to reach the second container.
func (m *fullMesh) outage(to overlay.MAC) (gap time.Duration) {
	frames := m.stream(to, 5*time.Second)
	time.Sleep(time.Second)

	m.s.traffic.inspect(func() {
		for _, f := range frames {
			if !slices.Contains(f.receivers, m.boxes[1]) {
				gap = f.sent.Sub(frames[0].sent) + streamInterval
			}
		}
	})
	return gap
}

// block drops a protocol between two hosts, in both directions.
func (m *fullMesh) block(p simhost.Protocol, a, b int) {
	m.s.network.Block(p, m.servers[a].Host, m.servers[b].Host)
	m.s.network.Block(p, m.servers[b].Host, m.servers[a].Host)
}

func (m *fullMesh) cut(a, b int) {
	m.block(simhost.UDP, a, b)
	m.block(simhost.TCP, a, b)
}

// isolate cuts a host off. Unlike a loss of power in the simulation, that closes no connection.
func (m *fullMesh) isolate(host int) {
	for other := range m.servers {
		if other != host {
			m.cut(host, other)
		}
	}
}

// overlay returns the overlay of the best path from the first to the second host.
func (m *fullMesh) overlay() string {
	return m.servers[0].Node().Parts().Switch.Forwarder().Path(m.servers[1].peer).Best.Overlay
}

// timeUntil returns how long it takes for a condition to hold.
func (m *fullMesh) timeUntil(done func() bool) time.Duration {
	began := time.Now()
	for !done() && time.Since(began) < time.Minute {
		time.Sleep(streamInterval)
	}
	return time.Since(began)
}

func (m *fullMesh) requireWithin(limit, took time.Duration) {
	m.t.Logf("%s: %v", m.t.Name(), took)
	require.LessOrEqual(m.t, took, limit)
}

// dailyMegabytes extrapolates the IP bytes of a host while work runs.
func (m *fullMesh) dailyMegabytes(h *host, work func()) float64 {
	meter, began := m.s.network.Meter(h.Host), time.Now()
	work()

	bytes := meter.UDP.Load() + meter.TCP.Load()
	daily := float64(bytes) / 1e6 * 24 / time.Since(began).Hours()
	m.t.Logf("%s: %.0f MB a day", m.t.Name(), daily)
	return daily
}

func TestIdleHostBytes(t *testing.T) {
	labtest.Heavy(t)
	const limit, length = 300.0, 2 * time.Minute

	// A host that is not quite idle may pay for one more tunnel that one of its ends keeps awake.
	const usedLimit = limit + 47

	inFullMesh(t, "all idle", 10, func(m *fullMesh) {
		require.Less(m.t, m.dailyMegabytes(m.servers[0], func() { time.Sleep(length) }), limit)
		require.Equal(m.t, "fastdp2", m.overlay())
	})
	inFullMesh(t, "each host floods a frame a minute", 10, func(m *fullMesh) {
		flood := func() {
			for range length / time.Minute {
				for _, box := range m.boxes {
					m.send(box, mDNS)
				}
				time.Sleep(time.Minute)
			}
		}
		require.Less(m.t, m.dailyMegabytes(m.servers[0], flood), usedLimit)
	})
	inFullMesh(t, "two other hosts are busy", 10, func(m *fullMesh) {
		daily := m.dailyMegabytes(m.servers[2], func() { m.stream(m.boxes[1].MAC, length) })
		if m.mode == hostnet.ModeBridgedVXLAN { // the sender cannot let its other tunnels rest
			require.Less(m.t, daily, usedLimit)
		} else {
			require.Less(m.t, daily, limit)
		}
	})
}

// An idle tunnel is probed before a NAT router or a firewall forgets it, which takes at least 30 s.
func TestIdleTunnelIsStillProbed(t *testing.T) {
	inFullMesh(t, "blocked", 3, func(m *fullMesh) {
		m.block(simhost.Tunnels, 0, 1)
		m.requireWithin(23*time.Second, m.timeUntil(func() bool { return m.overlay() == "sleeve2" }))
	})
}

func TestFullMeshFailover(t *testing.T) {
	labtest.Heavy(t)
	const busy, idle = 700 * time.Millisecond, time.Second

	faults := map[string]func(*fullMesh){
		"tunnel": func(m *fullMesh) { m.block(simhost.Tunnels, 0, 1) },
		"path":   func(m *fullMesh) { m.cut(0, 1) },
	}
	for name, fault := range faults {
		inFullMesh(t, name+"/first frame", 4, func(m *fullMesh) {
			fault(m)
			m.requireWithin(busy, m.outage(m.boxes[1].MAC))
		})

		// A sweep has seen only the longer stream.
		for _, age := range []time.Duration{500 * time.Millisecond, 12 * time.Second} {
			inFullMesh(t, fmt.Sprint(name, "/stream of ", age), 4, func(m *fullMesh) {
				m.stream(m.boxes[1].MAC, age)
				fault(m)
				m.requireWithin(busy, m.outage(m.boxes[1].MAC))
			})
		}

		for _, age := range []time.Duration{0, 500 * time.Millisecond, 30 * time.Second} {
			inFullMesh(t, fmt.Sprint(name, "/multicast of ", age), 4, func(m *fullMesh) {
				m.stream(mDNS, age)
				fault(m)
				m.requireWithin(idle, m.outage(mDNS))
			})
		}
	}

	inFullMesh(t, "path/first frame after two seconds", 4, func(m *fullMesh) {
		m.cut(0, 1)
		time.Sleep(2 * time.Second)
		m.requireWithin(0, m.outage(m.boxes[1].MAC))
	})
	inFullMesh(t, "tunnel behind a relay", 3, func(m *fullMesh) {
		m.cut(0, 1)
		time.Sleep(2 * time.Second)
		m.greet()
		time.Sleep(restTime)

		m.block(simhost.Tunnels, 2, 1)
		m.requireWithin(busy, m.outage(m.boxes[1].MAC))
	})
	inFullMesh(t, "path MTU", 3, func(m *fullMesh) {
		m.block(simhost.LongPackets, 0, 1)
		m.requireWithin(busy, m.timeUntil(func() bool {
			m.send(m.boxes[0], m.boxes[1].MAC)
			return m.overlay() == "sleeve2"
		}))
	})
	inFullMesh(t, "tunnel without sleeve2", 3, func(m *fullMesh) {
		m.block(simhost.Sleeve, 0, 1)
		time.Sleep(restTime)
		require.Equal(m.t, "fastdp2", m.overlay())

		m.cut(0, 1)
		forwarder := m.servers[0].Node().Parts().Switch.Forwarder()
		m.requireWithin(idle, m.timeUntil(func() bool { return forwarder.Path(m.servers[1].peer).Best.Kind == "relay" }))
	})
}

// A standby gateway keeps its own path to the active gateway busy.
func TestFullMeshGatewayFailover(t *testing.T) {
	labtest.Heavy(t)
	route := node.Route{Prefix: netip.MustParsePrefix("192.168.1.0/24")}

	inFullMesh(t, "off", 6, func(m *fullMesh) {
		for _, h := range m.servers[1:3] {
			_, err := h.Node().AddRoute(m.t.Context(), route)
			require.NoError(m.t, err)
			time.Sleep(time.Second)
		}
		time.Sleep(restTime)

		standbyIsActive := func() bool {
			return m.servers[0].Node().Parts().Networks.Routes()[0].Gateways[0].Peer == m.servers[2].peer
		}
		require.False(m.t, standbyIsActive())
		m.isolate(1)
		m.requireWithin(time.Second, m.timeUntil(standbyIsActive))
	})
}

// The second host dies at various times in the cycle of the heartbeats.
func TestFullMeshNoticesDeadHost(t *testing.T) {
	labtest.Heavy(t)

	const limit = time.Second
	isGone := func(m *fullMesh) bool { return len(m.lookUp("web")) < len(m.servers) }
	uses := map[string]func(*fullMesh) (noticed bool){
		"name":         isGone,
		"name, stream": func(m *fullMesh) bool { m.send(m.boxes[0], m.boxes[1].MAC); return isGone(m) },
		"reachable": func(m *fullMesh) bool {
			return !m.servers[0].Node().Parts().Switch.Forwarder().Reachable(m.servers[1].peer)
		},
	}

	for phase := time.Duration(0); phase < 1400*time.Millisecond; phase += 280 * time.Millisecond {
		for name, poll := range uses {
			inFullMesh(t, fmt.Sprint(name, "/", phase), 6, func(m *fullMesh) {
				for range (2*time.Second + phase) / streamInterval {
					require.False(m.t, poll(m))
					time.Sleep(streamInterval)
				}

				m.isolate(1)
				m.requireWithin(limit, m.timeUntil(func() bool { return poll(m) }))
			})
		}

		// Nothing has used the host or its name before.
		for _, size := range []int{2, 3, 6} {
			inFullMesh(t, fmt.Sprint("first lookup among ", size, "/", phase), size, func(m *fullMesh) {
				time.Sleep(phase)
				m.isolate(size - 1)
				time.Sleep(limit)
				require.True(m.t, isGone(m))
			})
		}
	}
}

func (m *fullMesh) lookUp(name string) []netip.Addr {
	addrs, _ := m.servers[0].Node().Parts().Names.Lookup(name + ".weave.local")
	return addrs
}
