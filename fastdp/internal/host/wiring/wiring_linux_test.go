package wiring_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/fastdp/ipsec"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/tchook"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/odp"
)

// Reconciler.Run starts goroutines, which cannot enter a namespace, so the whole process gets its own.
func TestMain(m *testing.M) { labtest.MainIsolated(m) }

var (
	prefix    = netip.MustParsePrefix
	bridgeMAC = net.HardwareAddr{2, 0, 0, 0, 0, 1}
	discard   = slog.New(slog.DiscardHandler)
)

// program uses the package on one host. Its wiring and its ports survive from one call of open to
// the next, as they would in a state file.
type program struct {
	*testing.T
	lab        *lab.Lab
	host       *lab.Host
	wiring     wiring.Wiring
	attached   []string // the ports of the containers
	reconciler *wiring.Reconciler
}

// onNewHost calls test in the network namespace of a new host.
func onNewHost(t *testing.T, test func(p *program)) {
	p := &program{T: t, lab: labtest.New(t)}
	var err error
	p.host, err = p.lab.Host("host")
	require.NoError(t, err)
	require.NoError(t, p.host.Do(func() error { test(p); return nil }))
}

func (p *program) save(w wiring.Wiring) error { p.wiring = w; return nil }

func (p *program) ports() []string { return p.attached }

func (p *program) open(c wiring.Config) *wiring.Bridge {
	p.Helper()
	c.MAC = bridgeMAC
	c.Wiring = p.wiring
	c.Save = p.save
	c.Ports = p.ports
	c.InUse = len(p.attached) > 0

	p.reconciler = wiring.NewReconciler(discard)
	b := new(wiring.Bridge)
	require.NoError(p, b.Open(c, p.reconciler))
	p.Cleanup(func() { _ = b.Port.Close() })
	return b
}

// attach connects a new container to a Linux bridge. Its gateway is 10.32.0.1.
func (p *program) attach(b *wiring.Bridge, id, addr string) *lab.Namespace {
	p.Helper()
	container, err := p.host.Container(id)
	require.NoError(p, err)
	port := wiring.PortName(b.Name, id)
	_, err = device.Attach(p.Context(), device.Attachment{
		Bridge: b.Name, Owner: b.Name, NetNS: container.Path(), HostName: port,
		Addresses: []netip.Prefix{prefix(addr)}, Gateway: netip.MustParseAddr("10.32.0.1"),
	})
	require.NoError(p, err)
	p.attached = append(p.attached, port)
	return container
}

func readLinks(t testing.TB) wiring.Links {
	t.Helper()
	links, err := wiring.ReadLinks()
	require.NoError(t, err)
	return links
}

func deviceNames(t testing.TB) []string { return slices.Sorted(maps.Keys(readLinks(t).ByName)) }

func deleteDevice(t testing.TB, name string) {
	t.Helper()
	require.NoError(t, netlink.LinkDel(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: name}}))
}

// requireFrame checks that a broadcast from a container arrives at the switch's port, and closes the port.
func requireFrame(t testing.TB, b *wiring.Bridge, from *lab.Namespace) {
	t.Helper()
	payload := []byte("from the container")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	var readers sync.WaitGroup
	defer func() { cancel(); _ = b.Port.Close(); readers.Wait() }()
	for queue := range b.Port.Queues() {
		readers.Go(func() {
			for frames := []overlay.Frame{{Data: make([]byte, 1<<17)}}; ; {
				if _, err := b.Port.ReadQueue(queue, frames); err != nil {
					return
				}
				if bytes.HasSuffix(frames[0].Data, payload) {
					cancel()
				}
			}
		})
	}
	conn, err := from.DialContext(t.Context(), "udp", "10.32.0.255:9")
	require.NoError(t, err)
	defer conn.Close()
	for ctx.Err() == nil { // the kernel enables a new port of a bridge asynchronously
		_, err = conn.Write(payload)
		require.NoError(t, err)
		_ = backoff.Sleep(ctx, 10*time.Millisecond)
	}
	require.ErrorIs(t, ctx.Err(), context.Canceled, "no frame has arrived")
}

func TestBridge(t *testing.T) {
	t.Run("tap", func(t *testing.T) {
		labtest.RequireTAP(t)
		testBridge(t, "tap", false)
	})
	t.Run("packet socket", func(t *testing.T) { testBridge(t, "packet socket", true) })
}

func testBridge(t *testing.T, kind string, noTAP bool) {
	onNewHost(t, func(p *program) {
		before := deviceNames(p)
		b := p.open(wiring.Config{Name: wiring.DefaultBridge, Mode: wiring.ModeBridge, MTU: 1400, NoTAP: noTAP})
		require.Equal(p, []any{"weave", wiring.ModeBridge, kind, 1400, false, ""}, []any{b.Name, b.Mode, b.Kind, b.MTU, b.Adopted, b.Datapath})
		require.Equal(p, noTAP, b.Note != "")
		require.Equal(p, wiring.ModeBridge, p.wiring.Mode)
		require.Contains(p, p.wiring.Made, wiring.Part{Kind: "bridge", Name: "weave"})

		container, port := p.attach(b, "web", "10.32.0.2/24"), wiring.PortName("weave", "web")
		links := readLinks(p)
		bridge := links.ByName["weave"]
		require.Equal(p, []any{"bridge", bridgeMAC, 1400, true}, []any{bridge.Kind, bridge.MAC, bridge.MTU, bridge.Up})
		require.Equal(p, bridge, links.ByIndex[links.ByName[port].Master])
		require.Equal(p, !noTAP, links.OnBridge(b.TAP()))
		require.True(p, links.Veth(port) && links.OnBridge(port))
		require.False(p, links.Veth("weave") || links.OnBridge("lo") || links.OnBridge("missing"))
		require.Equal(p, []string{port}, links.Containers("weave"))
		require.Empty(p, links.Containers("other"))
		require.Equal(p, 1400, b.PortMTU(links))
		requireFrame(p, b, container)

		// The container keeps the bridge in place, and the next run adopts it with its mode and its MTU.
		require.NoError(p, b.Close())
		b = p.open(wiring.Config{Name: wiring.DefaultBridge, NoTAP: noTAP})
		require.Equal(p, []any{true, wiring.ModeBridge, 1400}, []any{b.Adopted, b.Mode, b.MTU})
		require.Equal(p, bridge.Index, readLinks(p).ByName["weave"].Index)
		requireFrame(p, b, container)

		deleteDevice(p, port)
		p.attached = nil
		require.NoError(p, b.Close())
		require.Equal(p, before, deviceNames(p))
		require.Empty(p, p.wiring.Made)
		require.False(p, b.TunnelsRemoved())
	})
}

func TestPortOutlivesItsDevice(t *testing.T) {
	labtest.RequireTAP(t)
	onNewHost(t, func(p *program) {
		b := p.open(wiring.Config{Name: "weave", Mode: wiring.ModeBridge})
		container := p.attach(b, "web", "10.32.0.2/24")
		deleteDevice(p, b.TAP())
		p.reconciler.Pass(p.Context(), time.Now())
		repairs, faults := p.reconciler.Status()
		require.Equal(p, 1, repairs)
		require.Empty(p, faults)
		requireFrame(p, b, container)
	})
}

func TestBridgeOfAnotherProgram(t *testing.T) {
	onNewHost(t, func(p *program) {
		bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "br0", Flags: net.FlagUp}}
		require.NoError(p, netlink.LinkAdd(bridge))
		uplink := netlink.LinkAttrs{Name: "uplink", MTU: 9000, MasterIndex: bridge.Index}
		require.NoError(p, netlink.LinkAdd(&netlink.Veth{LinkAttrs: uplink, PeerName: "switch"}))
		before := deviceNames(p)

		b := p.open(wiring.Config{Name: "br0", NoTAP: true})
		mtu, err := b.ReadPortMTU()
		require.NoError(p, err)
		links := readLinks(p)
		require.Equal(p, []int{1376, 9000, 9000, 9000}, []int{b.MTU, mtu, b.PortMTU(links), links.ByName["br0"].MTU})
		require.NoError(p, b.Close())
		require.NoError(p, wiring.Reset("br0", readLinks(p), p.wiring, p.save))
		require.Equal(p, before, deviceNames(p))

		err = new(wiring.Bridge).Open(wiring.Config{Name: "uplink", NoTAP: true, Save: p.save, Ports: p.ports}, wiring.NewReconciler(discard))
		require.ErrorContains(p, err, "a device of another type has this name")
	})
}

// Running containers keep their ports through an upgrade, so the names must never change.
func TestPortName(t *testing.T) {
	require.Equal(t, "vethwepljnpfp5x", wiring.PortName(wiring.DefaultBridge, "web"))
	require.Equal(t, "vethweplmzwj7ba", wiring.PortName("other", "web"))
}

func TestLock(t *testing.T) {
	onNewHost(t, func(p *program) {
		lock, err := wiring.Lock("weave")
		require.NoError(p, err)
		_, err = wiring.Lock("weave")
		require.ErrorIs(p, err, wiring.ErrInUse)
		other, err := wiring.Lock("other")
		require.NoError(p, err)
		require.NoError(p, errors.Join(lock.Close(), other.Close()))
		lock, err = wiring.Lock("weave")
		require.NoError(p, err)
		require.NoError(p, lock.Close())
	})
}

func TestReset(t *testing.T) {
	onNewHost(t, func(p *program) {
		before := deviceNames(p)
		p.wiring.MTU = 1410 // from a bridge of Weave Net
		b := p.open(wiring.Config{Name: "weave", NoTAP: true})
		require.Equal(p, 1410, b.MTU)
		require.NoError(p, b.Port.Close()) // as in a crash
		require.NotEqual(p, before, deviceNames(p))

		full := errors.New("the disk is full")
		require.ErrorIs(p, wiring.Reset("weave", readLinks(p), p.wiring, func(wiring.Wiring) error { return full }), full)
		require.NoError(p, wiring.Reset("weave", readLinks(p), p.wiring, p.save))
		require.Equal(p, before, deviceNames(p))
		require.Equal(p, wiring.Wiring{Mode: wiring.ModeBridge, Made: []wiring.Part{}, MTU: 1410}, p.wiring)
	})
}

// The tcx programs stop filtering without the sentinel, which release 0.9 lists among its parts.
func TestSentinelIsNoLeftover(t *testing.T) {
	onNewHost(t, func(p *program) {
		sentinel := tchook.Sentinel("weave")
		require.NoError(p, netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: sentinel}, PeerName: "other-end"}))
		index := readLinks(p).ByName[sentinel].Index
		p.wiring = wiring.Wiring{Mode: wiring.ModeBridge, Made: []wiring.Part{{Kind: "veth pair", Name: sentinel}}}

		b := p.open(wiring.Config{Name: "weave", NoTAP: true})
		require.Equal(p, index, readLinks(p).ByName[sentinel].Index)

		// Reset finds the device without the list too.
		require.NoError(p, b.Port.Close())
		require.NoError(p, wiring.Reset("weave", readLinks(p), wiring.Wiring{}, p.save))
		require.NotContains(p, deviceNames(p), sentinel)
	})
}

func TestPrepareBridge(t *testing.T) {
	onNewHost(t, func(p *program) {
		require.NoError(p, netlink.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "weave"}}))
		mode, err := wiring.PrepareDatapaths("weave")
		require.NoError(p, err)
		require.Equal(p, wiring.ModeBridge, mode)
		require.NoError(p, wiring.PrepareBridge("weave", wiring.ModeBridged))
		require.False(p, readLinks(p).Veth("vethwe-pcap"))
		require.NoError(p, wiring.PrepareBridge("weave", mode))
		links := readLinks(p)
		require.True(p, links.Veth("vethwe-pcap") && links.OnBridge("vethwe-bridge"))
	})
}

func TestReconcilerPass(t *testing.T) {
	r, now := wiring.NewReconciler(discard), time.Now()
	var ran []string
	var changes device.Changes
	var failure error
	r.Add("first", func(context.Context) (device.Changes, error) { ran = append(ran, "first"); return changes, nil })
	second := func(context.Context) (device.Changes, error) { ran = append(ran, "second"); return nil, failure }
	require.NoError(t, r.Start("second", second))
	failure = errors.New("refused")
	require.ErrorIs(t, r.Start("never added", second), failure)

	ran, changes = nil, device.Changes{"created"}
	retry := r.Pass(t.Context(), now)
	require.WithinRange(t, retry, now.Add(time.Millisecond), now.Add(time.Second))
	repairs, faults := r.Status()
	require.Equal(t, []any{[]string{"first", "second"}, 1, []string{"refused"}}, []any{ran, repairs, faults})

	ran, changes, failure = nil, nil, nil
	r.Pass(t.Context(), now)
	require.Equal(t, []string{"first"}, ran, "the task that has failed is backing off")
	require.WithinRange(t, r.Pass(t.Context(), retry), now.Add(10*time.Second), retry.Add(10*time.Second))
	repairs, faults = r.Status()
	require.Equal(t, []any{[]string{"first", "first", "second"}, 1, []string(nil)}, []any{ran, repairs, faults})
}

func TestReconcilerRun(t *testing.T) {
	labtest.Require(t)
	if lab.InGuest() {
		t.Skip("in a guest, the process has no network namespace of its own")
	}
	p := &program{T: t}
	b := p.open(wiring.Config{Name: "weave", NoTAP: true})
	passes := make(chan struct{}, 1)
	p.reconciler.Add("last", func(context.Context) (device.Changes, error) {
		select {
		case passes <- struct{}{}:
		default:
		}
		return nil, nil
	})
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	var err error
	started := time.Now()
	wg.Go(func() { err = p.reconciler.Run(ctx) })
	defer func() { cancel(); wg.Wait(); require.NoError(t, errors.Join(err, b.Close())) }()

	for range 10 { // more passes than the notifications about the new devices cause
		p.reconciler.Poke()
		<-passes
	}
	deleteDevice(t, "weave")
	for range passes {
		if readLinks(t).OnBridge("vethwe-bridge") {
			break
		}
	}
	repairs, _ := p.reconciler.Status()
	require.Positive(t, repairs)
	require.Less(t, time.Since(started), 10*time.Second, "only the periodic pass has run")
}

func TestFirewall(t *testing.T) {
	onNewHost(t, func(p *program) {
		outside, err := p.lab.Host("outside")
		require.NoError(p, err)
		_, err = p.lab.Link(p.host, outside, lab.LinkConfig{A: prefix("192.0.2.1/24"), B: prefix("192.0.2.2/24")})
		require.NoError(p, err)
		server, err := outside.ListenPacket("udp", "192.0.2.2:0")
		require.NoError(p, err)
		defer server.Close()
		require.NoError(p, server.SetDeadline(time.Now().Add(time.Minute)))
		require.NoError(p, outside.Do(func() error { return netlink.RouteAdd(&netlink.Route{Gw: net.IPv4(192, 0, 2, 1)}) }))
		require.NoError(p, os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0))

		b := p.open(wiring.Config{Name: "weave", NoTAP: true})
		_, err = device.AddAddress("weave", prefix("10.32.0.1/24"))
		require.NoError(p, err)
		subnets := []netip.Prefix{prefix("10.32.0.0/24")}
		wanted := firewall.Rules{Exposed: subnets, Masquerade: true, Restrictions: firewall.Restrictions{Lifted: true}}
		keeper, err := b.KeepFirewall(func() firewall.Rules { return wanted })
		require.NoError(p, err)
		require.NoError(p, keeper.Check())
		require.Equal(p, subnets, keeper.Status().Exposed)
		require.Empty(p, keeper.Status().Trouble)

		container := p.attach(b, "web", "10.32.0.2/24")
		source := func() string { // as the outside sees it
			conn, err := container.DialContext(p.Context(), "udp", server.LocalAddr().String())
			require.NoError(p, err)
			p.Cleanup(func() { _ = conn.Close() }) // not earlier, so that the next call gets a new conntrack entry
			_, err = conn.Write([]byte{0})
			require.NoError(p, err)
			_, from, err := server.ReadFrom(make([]byte, 1))
			require.NoError(p, err)
			return from.(*net.UDPAddr).IP.String()
		}
		require.Equal(p, "192.0.2.1", source())

		var rules nftables.Conn
		rules.FlushRuleset()
		require.NoError(p, rules.Flush())
		p.reconciler.Pass(p.Context(), time.Now().Add(10*time.Second))
		require.Equal(p, "192.0.2.1", source())
		require.Equal(p, 1, keeper.Status().Repairs)

		wanted.Routed = subnets
		p.reconciler.Pass(p.Context(), time.Now().Add(20*time.Second))
		require.Equal(p, "10.32.0.2", source())

		deleteDevice(p, p.attached[0])
		p.attached = nil
		wanted = firewall.Rules{}
		require.NoError(p, b.Close())
		tables, err := rules.ListTables()
		require.NoError(p, err)
		for _, table := range tables {
			require.NotContains(p, table.Name, "weave")
		}
	})
}

func TestDatapath(t *testing.T) {
	if !labtest.RequireKernel(t, lab.OpenVSwitch, lab.ESP) {
		return
	}
	labtest.RequireTAP(t)
	for mode, name := range map[wiring.Mode]string{wiring.ModeBridged: "datapath", wiring.ModeDirect: "weave"} {
		t.Run(string(mode), func(t *testing.T) {
			onNewHost(t, func(p *program) { testDatapath(p, mode, name) })
		})
	}
}

func testDatapath(p *program, mode wiring.Mode, name string) {
	ctx, before := p.Context(), deviceNames(p)
	b := p.open(wiring.Config{Name: "weave", Mode: mode})
	require.Equal(p, []any{mode, name}, []any{b.Mode, b.Datapath})
	require.Equal(p, mode == wiring.ModeBridged, readLinks(p).Veth(b.DatapathPair()))

	conn, err := odp.Open(ctx, odp.Config{})
	require.NoError(p, err)
	defer conn.Close()
	dp, err := conn.Datapath(ctx, name)
	require.NoError(p, err)
	kernel, err := ipsec.OpenKernel()
	require.NoError(p, err)
	defer kernel.Close()
	encrypt := func(port uint16) {
		protector, err := ipsec.New(ipsec.Config{Kernel: kernel})
		require.NoError(p, err)
		require.NoError(p, protector.Guard(port))
	}
	addTunnel := func() {
		_, err := conn.CreateVport(ctx, dp.Index, odp.VportSpec{Name: "vxlan-6784", Type: odp.VXLAN, DstPort: 6784})
		require.NoError(p, err)
	}
	requirePorts := func(wantTunnels, wantEncrypted []uint16) {
		p.Helper()
		tunnels, err := fastdp.TunnelPorts(ctx, conn, dp.Index)
		require.NoError(p, err)
		require.ElementsMatch(p, wantTunnels, tunnels)
		encrypted, err := ipsec.Ports(kernel)
		require.NoError(p, err)
		require.ElementsMatch(p, wantEncrypted, encrypted)
	}

	addTunnel()
	encrypt(7784) // by another daemon
	require.NoError(p, wiring.EndEncryption(name, 6784))
	requirePorts([]uint16{6784}, []uint16{7784})
	encrypt(6784)
	require.NoError(p, wiring.EndEncryption(name, 6784))
	requirePorts(nil, []uint16{7784})
	encrypt(6784)
	require.NoError(p, wiring.ResetEncryption(7784))
	requirePorts(nil, []uint16{6784})

	addTunnel()
	found, err := wiring.PrepareDatapaths("weave")
	require.NoError(p, err)
	require.Equal(p, mode, found)
	requirePorts(nil, nil)
	dp, err = conn.Datapath(ctx, name)
	require.NoError(p, err)
	require.Equal(p, odp.Unaligned|odp.VportPIDs, dp.Features)

	require.False(p, b.TunnelsRemoved())
	require.NoError(p, b.Close())
	require.True(p, b.TunnelsRemoved())
	require.Equal(p, before, deviceNames(p))
}

// The kernel's limits apply to the whole machine, so the test mounts a directory of its own over them.
func TestRaiseNeighbourLimits(t *testing.T) {
	labtest.Require(t)
	const neigh = "/proc/sys/net/ipv4/neigh"
	dir := t.TempDir()
	limit := filepath.Join(dir, "default", "gc_thresh3")
	require.NoError(t, os.Mkdir(filepath.Dir(limit), 0o700))
	require.NoError(t, os.WriteFile(limit, []byte("1024\n"), 0o600))
	for _, step := range [][2]string{{"10.32.0.0/24", "1024\n"}, {"10.32.0.0/12", "65536"}} {
		var log bytes.Buffer
		result := make(chan error)
		go func() {
			runtime.LockOSThread() // never unlocked, so the mount namespace ends with the goroutine
			err := unix.Unshare(unix.CLONE_NEWNS)
			if err == nil {
				err = unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "")
			}
			if err == nil {
				err = unix.Mount(dir, neigh, "", unix.MS_BIND, "")
			}
			if err == nil {
				wiring.RaiseNeighbourLimits(prefix(step[0]), slog.New(slog.NewTextHandler(&log, nil)))
			}
			result <- err
		}()
		require.NoError(t, <-result)
		got, err := os.ReadFile(limit)
		require.NoError(t, err)
		require.Equal(t, step[1], string(got))
		require.Equal(t, step[1] == "65536", bytes.Contains(log.Bytes(), []byte("gc_thresh3=65536")))
	}
}
