package e2e

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/rig/steady"
	"github.com/overweave/overweave/internal/rig/weavetest"
	"github.com/overweave/overweave/mesh"
)

// migration is a cluster with a TCP stream between each pair of containers.
type migration struct {
	t       *testing.T
	hosts   []*weaveHost
	streams []*labtest.Stream
}

func newMigration(t *testing.T, size int, runWeaveNet func(*weaveHost)) *migration {
	m := &migration{t: t, hosts: newWeaveCluster(t, size)}
	for _, h := range m.hosts {
		runWeaveNet(h)
	}
	for i, from := range m.hosts {
		for _, to := range m.hosts[i+1:] {
			m.sendDatagrams(from, to) // once they arrive, there is a connection
			m.streams = append(m.streams, labtest.NewStream(t, from.container, to.container, to.addr.Addr()))
		}
	}
	return m
}

// step migrates a host. No stream may break, and no address may change. The container must keep its
// interface and its MAC address, so that it is cut off only while no daemon forwards.
//
// The length of that gap is logged for the benchmarks. TestReplacementGap in failovertest and
// TestEndNoticesTheKill in the weavenet feature limit it on the simulated clock.
func (m *migration) step(what string, h *weaveHost, migrate func()) {
	m.t.Helper()
	for _, s := range m.streams {
		s.Reset()
	}
	pings := steady.New(1)
	defer pings.Close()
	other := m.hosts[(slices.Index(m.hosts, h)+1)%len(m.hosts)]
	require.NoError(m.t, pings.Ping("every 10 ms", other.container, h.addr.Addr(), nil))
	before := h.wiring()

	migrate()
	for _, s := range m.streams {
		s.GoOn()
	}

	m.t.Logf("%s: %v", what, takeReport(m.t, pings, 0)[0])
	for _, s := range m.streams {
		m.t.Logf("%s: a stream stalled for %v", what, s.Longest())
	}

	require.Equal(m.t, before, h.wiring())
	for _, h := range m.hosts {
		require.Equal(m.t, []netip.Prefix{h.addr}, addresses(m.t, h.container, "ethwe"))
	}
	for i, from := range m.hosts {
		for j, to := range m.hosts {
			if i != j {
				m.sendDatagrams(from, to)
			}
		}
	}
}

// wiring describes the container's interface and the bridge. It changes if one of them is recreated.
func (h *weaveHost) wiring() (devices []string) {
	describe := func(l netlink.Link) error {
		attrs := l.Attrs()
		devices = append(devices, fmt.Sprint(attrs.Name, " ", attrs.Index, " ", attrs.HardwareAddr))
		return nil
	}
	at(h.t, h.container, "ethwe", describe)
	at(h.t, h.Namespace, "weave", describe)
	return devices
}

// sendDatagrams sends datagrams of several sizes between two containers until one of each size has arrived.
func (m *migration) sendDatagrams(from, to *weaveHost) {
	m.t.Helper()
	in, err := to.container.ListenPacket("udp4", netip.AddrPortFrom(to.addr.Addr(), 0).String())
	require.NoError(m.t, err)
	defer in.Close()
	out, err := from.container.DialContext(m.t.Context(), "udp4", in.LocalAddr().String())
	require.NoError(m.t, err)
	defer out.Close()
	buf := make([]byte, 1<<16)
	for _, size := range []int{100, 1380, 1400, 1500, 9000, 65507} {
		waitFor(m.t, func() bool {
			_, _ = out.Write(buf[:size]) // it may be too large until the path MTU is known
			require.NoError(m.t, in.SetReadDeadline(time.Now().Add(100*time.Millisecond)))
			n, _, err := in.ReadFrom(buf)
			return err == nil && n == size
		})
	}
}

// TestMigration migrates three hosts of Weave Net one at a time, and then one of them back.
func TestMigration(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	m := newMigration(t, 3, (*weaveHost).runWeaveNet)
	addAddress(t, m.hosts[0].Namespace, "weave", m.hosts[0].addr.Addr().Next(), m.hosts[0].addr.Bits()) // as "weave expose" does
	for _, h := range m.hosts[:2] {
		m.step("to Overweave", h, h.replaceWeaveNet)
	}

	// Only the host that Weave Net has exposed is a router.
	m.hosts[1].says("expose")
	require.Contains(t, m.hosts[0].says("status"), "Forwarding: for any machine")
	require.Contains(t, m.hosts[1].says("status"), "Forwarding: only for")

	last := m.hosts[2]
	m.step("to Overweave after a stop", last, func() {
		last.stop()
		last.daemon = last.start(append([]string{"--import", last.file}, last.peers...)...)
	})
	for _, h := range m.hosts {
		require.Equal(t, h.name, h.report().Router.Name)
		require.Equal(t, "bridge", h.report().Bridge.Mode)
	}
	h := m.hosts[1]
	m.step("back to Weave Net", h, func() {
		end(t, h.daemon, syscall.SIGTERM)
		h.daemon = nil
		out, err := h.downgradeCommand().CombinedOutput()
		require.NoError(t, err, string(out))
		h.runWeaveNet()
	})
}

// runFastDatapath runs a substitute for Weave Net with fast datapath: a daemon with only the overlays of Weave Net, which leaves
// the same devices and the same data file.
func (h *weaveHost) runFastDatapath() {
	h.t.Helper()
	prefix := filepath.Join(h.dir, "weave-")
	flags := []string{"--db-prefix", prefix, "--import", h.file, "--mode", "bridged_fastdp", "--mtu", "1376", "--overlays", "fastdp,sleeve"}
	daemon := h.start(append(flags, h.peers...)...)
	h.stop = func() {
		end(h.t, daemon, syscall.SIGTERM)
		out, err := h.downgradeCommand("--db-prefix", prefix).CombinedOutput()
		require.NoError(h.t, err, string(out))
	}
}

// awaitOverlay waits until the host's connections use the given overlay.
func (h *weaveHost) awaitOverlay(name string) {
	h.t.Helper()
	waitFor(h.t, func() bool {
		connections := h.report().Router.Connections
		return len(connections) > 0 && !slices.ContainsFunc(connections, func(c mesh.ConnStatus) bool { return c.Link.Overlay != name })
	})
}

// TestKernelMigration migrates a host of Weave Net with fast datapath, and back.
func TestKernelMigration(t *testing.T) {
	if !labtest.RequireKernel(t, lab.OpenVSwitch) {
		return
	}
	m := newMigration(t, 2, (*weaveHost).runFastDatapath)
	h := m.hosts[0]
	h.awaitOverlay("fastdp")
	m.step("to Overweave", h, func() {
		h.stop()
		h.daemon = h.start(append([]string{"--import", h.file}, h.peers...)...)
	})
	h.awaitOverlay("fastdp")
	require.Equal(t, "bridged_fastdp", h.report().Bridge.Mode)
	require.Equal(t, 1376, h.report().Bridge.MTU)
	m.step("back to Weave Net", h, func() {
		end(t, h.daemon, syscall.SIGTERM)
		h.daemon = nil
		out, err := h.downgradeCommand().CombinedOutput()
		require.NoError(t, err, string(out))
		require.NoError(t, h.Do(func() error { return weavetest.CheckDatapath("datapath") }))
		_, err = weavetest.ReadDataFile(h.file)
		require.NoError(t, err)
		h.runFastDatapath()
	})
}
