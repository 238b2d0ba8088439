package shortcut

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"
	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	hostfirewall "github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/ethtool"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// transfer sends random data over TCP and checks that it arrives.
func transfer(t *testing.T, a, b *host) int {
	l, err := b.container.Listen("tcp", netip.AddrPortFrom(b.addr, 0).String())
	require.NoError(t, err)
	defer l.Close()
	out, err := a.container.DialContext(t.Context(), "tcp", l.Addr().String())
	require.NoError(t, err)
	data := make([]byte, 4<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	go func() {
		_, _ = out.Write(data)
		_ = out.Close()
	}()
	in, err := l.Accept()
	require.NoError(t, err)
	defer in.Close()
	require.NoError(t, in.SetDeadline(time.Now().Add(patience)))
	got, err := io.ReadAll(in)
	require.NoError(t, err)
	require.True(t, bytes.Equal(data, got))
	return len(data)
}

func TestStream(t *testing.T) {
	a, b := newHosts(t, Config{UseIPStack: true})
	size := transfer(t, a, b)
	require.Greater(t, a.Status().Sent.Bytes, uint64(size/2))
	require.Greater(t, b.Status().Received.Bytes, uint64(size/2))
	path, encapsulated := a.Link(b.name())
	require.Equal(t, "ebpf", path)
	require.Zero(t, encapsulated)
}

func TestEncapsulation(t *testing.T) {
	a, b := newHosts(t, Config{Encapsulate: true})
	encapsulated := func() uint64 { _, sent := a.Link(b.name()); return sent.Bytes }
	size := transfer(t, a, b)
	require.Greater(t, encapsulated(), uint64(size/2))
	path, _ := a.Link(b.name())
	require.Equal(t, "ebpf-encap", path)

	// Without offloads on the uplink, the kernel segments the packets and the receiver verifies them.
	setChecksums := func(device string, on bool) {
		a.do(t, func() error {
			fd, _ := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
			defer unix.Close(fd)
			return ethtool.SetChecksums(fd, device, on)
		})
	}
	setChecksums(a.uplink, false)
	before := encapsulated()
	transfer(t, a, b)
	require.Greater(t, encapsulated()-before, uint64(size/2))

	await := func(want string) {
		t.Helper()
		require.Eventually(t, func() bool { got, _ := a.Link(b.name()); return got == want }, patience, poll)
	}
	setChecksums("vxlan", false) // as after a failed self-test
	await("ebpf")
	setChecksums("vxlan", true)
	await("ebpf-encap")
	a.do(t, func() error { return netlink.LinkSetMTU(mustLink(a.uplink), 1499) })
	await("ebpf")
	a.do(t, func() error { return netlink.LinkSetMTU(mustLink(a.uplink), 1500) })
	await("ebpf-encap")

	encrypted := a.state
	encrypted.Remote = maps.Clone(a.state.Remote)
	r := encrypted.Remote[b.mac]
	r.Plain = false
	encrypted.Remote[b.mac] = r
	a.Update(encrypted)
	before = encapsulated()
	transfer(t, a, b)
	require.Equal(t, before, encapsulated(), "an encrypted link needs the kernel's output path")
}

func TestOtherFramesTakeTheBridge(t *testing.T) {
	a, b := newHosts(t, Config{})
	conn := dial(t, a.container, echo(t, b.container, b.addr))
	requireBridge(t, a, conn, 3000) // fragments

	outside := netip.MustParseAddr("10.32.1.2")
	require.NoError(t, b.container.Do(func() error {
		addr, _ := netlink.ParseAddr(outside.String() + "/16")
		return netlink.AddrAdd(mustLink(device.DefaultInterface), addr)
	}))
	requireBridge(t, a, dial(t, a.container, echo(t, b.container, outside)), 1)

	unknown := a.state
	unknown.Remote, unknown.Mark = nil, 0x57 // the test's tunnel marks no frames
	a.Update(unknown)
	a.Refresh(t.Context())
	require.True(t, a.Status().Active)
	requireBridge(t, a, conn, 1)
}

func TestNewRuleStopsTheShortcut(t *testing.T) {
	a, b := newHosts(t, Config{Encapsulate: true})
	conn := dial(t, a.container, echo(t, b.container, b.addr))
	forward := nftables.Chain{Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookForward, Priority: nftables.ChainPriorityFilter}
	for _, h := range []*host{a, b} {
		remove := h.addRule(t, nftables.TableFamilyBridge, forward, &expr.Verdict{Kind: expr.VerdictDrop})
		require.Eventually(t, func() bool { return !h.Status().Active }, patience, poll)
		require.False(t, answers(conn, 1, 100*time.Millisecond))
		h.Refresh(t.Context())
		require.Contains(t, h.Status().Reason, `chain "test" of table bridge "test"`)
		remove()
		awaitShortcut(t, a, b)
	}
}

// A container connects to a virtual address, as of a Kubernetes Service. The replies come from an
// ordinary container, and only conntrack knows that their source must be rewritten.
func TestRepliesToDNAT(t *testing.T) {
	a, b := newHosts(t, Config{})
	if _, err := os.Stat("/proc/sys/net/bridge"); err != nil {
		labtest.Unavailable(t, fmt.Errorf("br_netfilter: %w", err))
	}
	server, service := echo(t, b.container, b.addr), netip.MustParseAddr("10.96.0.1")
	a.do(t, func() error {
		addr, _ := netlink.ParseAddr("10.32.0.254/24")
		_ = os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0)
		return netlink.AddrAdd(mustLink(bridge), addr)
	})
	require.NoError(t, a.container.Do(func() error { return netlink.RouteAdd(&netlink.Route{Gw: []byte{10, 32, 0, 254}}) }))
	nat := nftables.Chain{Type: nftables.ChainTypeNAT, Hooknum: nftables.ChainHookPrerouting, Priority: nftables.ChainPriorityNATDest}
	a.addRule(t, nftables.TableFamilyIPv4, nat,
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: 16, Len: 4},
		&expr.Cmp{Register: 1, Data: service.AsSlice()},
		&expr.Immediate{Register: 1, Data: b.addr.AsSlice()},
		&expr.NAT{Type: expr.NATTypeDestNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: 1})
	a.Refresh(t.Context())
	conn := dial(t, a.container, netip.AddrPortFrom(service, server.Port()))
	requireBridge(t, a, conn, 1)

	// The connection outlives its rule. Masquerading for another network keeps NAT switched on.
	c, table := new(nftables.Conn), &nftables.Table{Family: nftables.TableFamilyIPv4, Name: "test"}
	c.FlushTable(table)
	a.do(t, func() error {
		_, err := hostfirewall.Ensure(hostfirewall.Rules{Bridge: bridge, Exposed: []netip.Prefix{subnet}, Masquerade: true})
		return err
	})
	a.do(t, c.Flush)
	require.Eventually(t, func() bool { return a.Status().Reason == "connections within 10.32.0.0/24 still use NAT" }, patience, poll)
	requireBridge(t, a, conn, 1)
	a.do(t, func() error { return netlink.ConntrackTableFlush(netlink.ConntrackTable) })
	awaitShortcut(t, a, b)
}

func TestCaptureSeesAllFrames(t *testing.T) {
	a, b := newHosts(t, Config{})
	var fd int
	a.do(t, func() (err error) {
		if fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0); err != nil {
			return err
		}
		all := binary.NativeEndian.Uint16([]byte{0, unix.ETH_P_ALL})
		return unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: mustLink("port").Attrs().Index})
	})
	a.Refresh(t.Context())
	require.Equal(t, "a program is capturing on port", a.Status().Reason)
	requireBridge(t, a, dial(t, a.container, echo(t, b.container, b.addr)), 1)
	require.NoError(t, unix.Close(fd))
	awaitShortcut(t, a, b)
}

// Only the kernel's notification can take a port out, because the test does not call Refresh.
func TestPortWithTCIsLeftOut(t *testing.T) {
	for name, change := range map[string]func(port int) error{
		"qdisc": func(port int) error {
			return netlink.QdiscAdd(&netlink.GenericQdisc{QdiscAttrs: netlink.QdiscAttrs{LinkIndex: port, Parent: netlink.HANDLE_ROOT}, QdiscType: "pfifo"})
		},
		"filter": func(port int) error {
			pass, err := ebpf.NewProgram(&ebpf.ProgramSpec{Type: ebpf.SchedCLS, Instructions: asm.Instructions{asm.Mov.Imm(asm.R0, 0), asm.Return()}})
			if err != nil {
				return err
			}
			defer pass.Close()
			attrs := netlink.FilterAttrs{LinkIndex: port, Parent: netlink.MakeHandle(0xffff, 0), Protocol: unix.ETH_P_ALL}
			return errors.Join(
				netlink.QdiscAdd(&netlink.Ingress{QdiscAttrs: netlink.QdiscAttrs{LinkIndex: port, Parent: netlink.HANDLE_INGRESS}}),
				netlink.FilterAdd(&netlink.BpfFilter{FilterAttrs: attrs, Fd: pass.FD(), DirectAction: true}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			a, b := newHosts(t, Config{})
			a.do(t, func() error { return change(mustLink("port").Attrs().Index) })
			require.Eventually(t, func() bool { return a.Status().Ports == 0 }, sweepAge/2, poll)
			requireBridge(t, a, dial(t, a.container, echo(t, b.container, b.addr)), 1)
		})
	}
}

// The kernel sends no notification about a tcx program.
func TestPortsArePolled(t *testing.T) {
	a, b := newHosts(t, Config{})
	e, _ := steppedEngine(t, a)
	check := func() error { e.check(); return nil }
	conn := dial(t, a.container, echo(t, b.container, b.addr))
	for range 2 {
		require.True(t, answers(conn, 1, patience))
		a.do(t, check)
	}
	require.Equal(t, 1, a.Status().Ports)
	next, err := ebpf.NewProgram(&ebpf.ProgramSpec{Type: ebpf.SchedCLS, Instructions: asm.Instructions{asm.Mov.Imm(asm.R0, -1), asm.Return()}})
	require.NoError(t, err)
	defer next.Close()
	var other link.Link
	a.do(t, func() (err error) {
		other, err = link.AttachTCX(link.TCXOptions{Interface: mustLink("port").Attrs().Index, Program: next, Attach: ebpf.AttachTCXEgress})
		return err
	})
	a.do(t, check)
	requireBridge(t, a, conn, 1)
	require.NoError(t, other.Close())
	a.do(t, check)
	require.Equal(t, 1, a.Status().Ports)

	// This engine gets no notifications at all, so only the sweep can find the new MTU.
	a.do(t, func() error { return netlink.LinkSetMTU(mustLink("port"), mtu-1) })
	a.do(t, check)
	require.Equal(t, 1, a.Status().Ports)
	for index, p := range e.known.ports {
		p.read = p.read.Add(-sweepAge)
		e.known.ports[index] = p
	}
	a.do(t, check)
	require.Zero(t, a.Status().Ports)
}

// The bridge's rules isolate and guard a virtual machine, so its frames must never bypass the bridge.
func TestTAPIsLeftOut(t *testing.T) {
	labtest.RequireTAP(t)
	a, b := newHosts(t, Config{})
	a.do(t, func() error {
		if err := device.RemovePair("port"); err != nil {
			return err
		}
		_, err := device.AttachTAP(device.Attachment{Bridge: bridge, Owner: bridge, HostName: "tap", MAC: a.mac[:], MTU: mtu})
		return err
	})
	guest := labtest.TAPGuest(t, a.Namespace, "tap", a.mac[:], netip.PrefixFrom(a.addr, 16))
	conn := dial(t, guest, echo(t, b.container, b.addr))
	require.Eventually(t, func() bool { return answers(conn, 1, time.Second) }, patience, poll)
	a.Refresh(t.Context())
	require.True(t, a.Status().Active)
	requireBridge(t, a, conn, 1)
}

// Another agent attaches a program that drops everything, before or after the shortcut's program.
func TestOtherProgramsSeeAllFrames(t *testing.T) {
	a, b := newHosts(t, Config{Decapsulate: true})
	server := echo(t, b.container, b.addr)
	const tcxDrop = 2
	drop, err := ebpf.NewProgram(&ebpf.ProgramSpec{Type: ebpf.SchedCLS, Instructions: asm.Instructions{asm.Mov.Imm(asm.R0, tcxDrop), asm.Return()}})
	require.NoError(t, err)
	defer drop.Close()
	for _, name := range []string{"port", "vxlan"} {
		for _, hook := range []ebpf.AttachType{ebpf.AttachTCXIngress, ebpf.AttachTCXEgress} {
			var other link.Link
			a.do(t, func() (err error) {
				other, err = link.AttachTCX(link.TCXOptions{Interface: mustLink(name).Attrs().Index, Program: drop, Attach: hook})
				return err
			})
			a.Refresh(t.Context())
			// Each case needs its own socket, because a late echo can arrive after the program is detached.
			conn := dial(t, a.container, server)
			for range 3 { // the shortcut leaves one frame each second to the tunnel device anyway
				require.False(t, answers(conn, 1, 30*time.Millisecond), "%s, %s", name, hook)
			}
			require.NoError(t, other.Close())
			awaitShortcut(t, a, b)
		}
	}
}

func TestAddressMovesToAnotherPort(t *testing.T) {
	a, b := newHosts(t, Config{})
	require.NoError(t, b.container.Do(func() error {
		addr, _ := netlink.ParseAddr(b.addr.String() + "/16")
		eth := mustLink(device.DefaultInterface)
		_ = netlink.AddrDel(eth, addr)
		return netlink.LinkSetHardwareAddr(eth, []byte{2, 0, 0, 0, 0, 9}) // the old port stays up
	}))
	b.container = b.attach(t, "second", b.mac, b.addr)
	awaitShortcut(t, a, b)
}

func TestNothingOutlivesRun(t *testing.T) {
	a, b := newHosts(t, Config{Decapsulate: true})
	programs := func() (n int) {
		a.do(t, func() error {
			for _, name := range []string{"port", "vxlan", a.uplink} {
				found, err := link.QueryPrograms(link.QueryOptions{Target: mustLink(name).Attrs().Index, Attach: ebpf.AttachTCXIngress})
				if err != nil {
					return err
				}
				n += len(found.Programs)
			}
			return nil
		})
		return n
	}
	require.Equal(t, 3, programs())
	a.stop()
	require.Eventually(t, func() bool { return programs() == 0 }, patience, poll) // a forking test may briefly share the descriptors
	require.True(t, answers(dial(t, a.container, echo(t, b.container, b.addr)), 1, patience))
}

func TestLeaseExpires(t *testing.T) {
	a, b := newHosts(t, Config{})
	conn := dial(t, a.container, echo(t, b.container, b.addr))
	a.mu.Lock() // freezes the engine
	defer a.mu.Unlock()
	programs := a.kernel.(*engine).programs
	require.NoError(t, programs.Enable(-time.Second, 0))
	sent, received := programs.Counts()
	require.True(t, answers(conn, 1, patience))
	sentAfter, receivedAfter := programs.Counts()
	require.Equal(t, sent, sentAfter)
	require.Equal(t, received, receivedAfter)
}
