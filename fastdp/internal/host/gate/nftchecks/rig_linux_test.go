package nftchecks

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"slices"
	"testing"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
	"github.com/overweave/overweave/fastdp/internal/host/gate/tcchecks"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/tchook"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/packet/netmac"
)

func TestMain(m *testing.M) { labtest.Main(m) }

const (
	bridgeName, uplink = "br", "vxlan-0"
	mtu                = 9000
	vnetHeaderSize     = 10
)

// A rig is a bridge that floods every frame, with an uplink and some ports. It has a packet socket at the
// far end of each port.
type rig struct {
	name    string
	ns      *lab.Namespace
	netns   int
	indexes map[string]int // of the ports
	sockets map[string]int
	echo    int // a UDP socket that is connected to itself
}

func newRig(t testing.TB, name string, ports []checks.Port) *rig {
	host, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	file, err := os.Open(host.Path())
	require.NoError(t, err)
	t.Cleanup(func() { _ = file.Close() })
	r := &rig{name: name, ns: host.Namespace, netns: int(file.Fd()), indexes: map[string]int{}, sockets: map[string]int{}}
	require.NoError(t, r.ns.Do(func() error {
		// The kernel must neither send frames of its own nor drop malformed packets. Some of these files may be missing.
		_ = os.WriteFile("/proc/sys/net/ipv6/conf/default/disable_ipv6", []byte("1"), 0)
		for _, family := range []string{"ip", "ip6", "arp"} {
			_ = os.WriteFile("/proc/sys/net/bridge/bridge-nf-call-"+family+"tables", []byte("0"), 0)
		}
		bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: bridgeName, Flags: net.FlagUp}, MulticastSnooping: new(false)}
		err := errors.Join(netlink.LinkAdd(bridge), r.openEcho(t))
		for _, p := range append([]checks.Port{{Name: uplink}}, ports...) {
			err = errors.Join(err, r.addPort(t, bridge, p.Name))
		}
		return err
	}))
	return r
}

func socket(t testing.TB, domain, kind int) (int, error) {
	fd, err := unix.Socket(domain, kind|unix.SOCK_CLOEXEC, 0)
	if err == nil {
		t.Cleanup(func() { _ = unix.Close(fd) })
	}
	return fd, err
}

func (r *rig) openEcho(t testing.TB) (err error) {
	r.echo, err = socket(t, unix.AF_INET, unix.SOCK_DGRAM)
	self := &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}, Port: 7}
	return errors.Join(err, unix.Bind(r.echo, self), unix.Connect(r.echo, self))
}

func (r *rig) addPort(t testing.TB, bridge netlink.Link, name string) error {
	port := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: name, MTU: mtu}, PeerName: fmt.Sprint("end", len(r.sockets))}
	if err := netlink.LinkAdd(port); err != nil {
		return err
	}
	end, err := netlink.LinkByName(port.PeerName)
	if err != nil {
		return err
	}
	// Reading a device makes the kernel finish its change of state, so the bridge forwards at once.
	err = errors.Join(netlink.LinkSetUp(end), netlink.LinkSetUp(port))
	_, errEnd := netlink.LinkByName(port.PeerName)
	_, errPort := netlink.LinkByName(name)
	fd, errSocket := socket(t, unix.AF_PACKET, unix.SOCK_RAW)
	r.indexes[name], r.sockets[name] = port.Index, fd
	all := binary.NativeEndian.Uint16([]byte{0, unix.ETH_P_ALL})
	return errors.Join(err, errEnd, errPort, errSocket,
		netlink.LinkSetMaster(port, bridge), netlink.LinkSetLearning(port, false),
		unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_VNET_HDR, 1),
		unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: end.Attrs().Index}))
}

// send sends a frame into a port, and returns the ports from which it comes out. If the frame is longer than
// a page, only its Ethernet header is in the linear part of the kernel's buffer.
func (r *rig) send(t testing.TB, from string, frame []byte) (reached map[string]bool) {
	// Each CPU has one queue for the frames of veth and loopback devices. A frame passes that queue twice, so it
	// has arrived or has been dropped when two datagrams from the same CPU have come back one after the other.
	defer pinToOneCPU(t)()
	header := make([]byte, vnetHeaderSize)
	binary.NativeEndian.PutUint16(header[2:], checks.HeaderSize)
	_, err := unix.Write(r.sockets[from], slices.Concat(header, frame))
	if !errors.Is(err, unix.ENOBUFS) { // the device has dropped the frame
		require.NoError(t, err)
	}
	buf := make([]byte, 64)
	for range 2 {
		_, errWrite := unix.Write(r.echo, buf)
		_, errRead := unix.Read(r.echo, buf)
		require.NoError(t, errors.Join(errWrite, errRead))
	}
	reached = map[string]bool{}
	for name, fd := range r.sockets {
		for {
			if _, _, err := unix.Recvfrom(fd, buf, unix.MSG_DONTWAIT); err != nil {
				break
			}
			reached[name] = reached[name] || bytes.HasPrefix(buf[vnetHeaderSize:], frame[:12])
		}
	}
	return reached
}

func pinToOneCPU(t testing.TB) (unpin func()) {
	runtime.LockOSThread()
	var allowed, one unix.CPUSet
	require.NoError(t, unix.SchedGetaffinity(0, &allowed))
	for cpu := 0; one.Count() == 0; cpu++ {
		if allowed.IsSet(cpu) {
			one.Set(cpu)
		}
	}
	require.NoError(t, unix.SchedSetaffinity(0, &one))
	return func() {
		require.NoError(t, unix.SchedSetaffinity(0, &allowed))
		runtime.UnlockOSThread()
	}
}

// useTC renders the checks as tc programs. All frames of a rig are forwarded, so the broadcast guard works there too.
func (r *rig) useTC(ports []checks.Port, placement tchook.Placement) error {
	return r.ns.Do(func() (err error) {
		hooks := tchook.NewKeeper(bridgeName)
		for _, p := range ports {
			received := p.Received()
			if p.Broadcast {
				received = append(received, checks.Broadcast())
			}
			port := tchook.Port{Name: p.Name, Index: r.indexes[p.Name], Placement: placement}
			_, failed := hooks.SetChecks(port, tcchecks.Sent(p), tcchecks.Compile(p, received))
			err = errors.Join(err, failed)
		}
		return err
	})
}

func (r *rig) writeTable(t testing.TB, name string, describe func(*nft.Batch)) {
	require.NoError(t, nft.NewTable(nftables.TableFamilyBridge, name, r.netns).Replace(describe))
}

// useTables renders the checks as the daemon's tables.
func (r *rig) useTables(t testing.TB, ports []checks.Port) {
	r.writeTable(t, GuardTable(bridgeName), func(b *nft.Batch) {
		Guards{RA: true, Spoof: true, Broadcast: true, AddressRanges: testPorts()[0].AddressRanges}.Describe(b)
		for _, p := range ports {
			AddPort(b, p)
		}
	})
	r.writeTable(t, netmac.Table(bridgeName), func(b *nft.Batch) { Isolation(b, all, slices.Values(ports), false) })
}

// addTCOnlyChecks renders the checks that the daemon's tables do not have, each in a table of its own.
func (r *rig) addTCOnlyChecks(t testing.TB, ports []checks.Port) {
	for _, p := range ports {
		add := func(c checks.Chain, hook *nftables.ChainHook, port nft.Field) {
			r.writeTable(t, fmt.Sprint(p.Name, "-", c.Name, "-", *hook), func(b *nft.Batch) {
				Guards{}.Describe(b)
				AddPort(b, checks.Port{Name: p.Name, MAC: p.MAC, Spoof: true})
				only := renderer{b, port, port.Is(DeviceName(p.Name)...)}
				only.baseChain(c.Name, hook, filterPriority)
				only.inline(c.Name, c)
			})
		}
		if p.DHCP {
			add(checks.DHCP(), nftables.ChainHookPrerouting, nft.InputName)
			add(checks.DHCP(), nftables.ChainHookPostrouting, nft.OutputName)
		}
		if p.PinMAC {
			add(checks.PinMAC(), nftables.ChainHookPrerouting, nft.InputName)
		}
		if p.IsHost {
			add(checks.HostSources(p.Network, p.Network6), nftables.ChainHookPostrouting, nft.OutputName)
		}
	}
}
