package gate

import (
	"bytes"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/repair"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.MainIsolated(m) }

const (
	bridgeName  = "br"
	policyTable = "policies"

	// The lists of a rig allow only the UDP connections to allowedPort.
	allowedPort, deniedPort = 80, 81
)

var (
	features        = []lab.Feature{lab.BridgeNetfilter, lab.EBPF}
	missingFeatures = sync.OnceValue(func() error { return lab.Missing(features...) })

	kindNames = map[Kind]string{AccessRules: "access rules", Policies: "policies"}
)

// runsHere reports whether this kernel can run a test with a rig, which is cheap enough for the
// quick tier. Otherwise the heavy tier runs the test in a guest kernel.
func runsHere(t *testing.T) bool {
	labtest.Require(t)
	if !lab.InGuest() && missingFeatures() == nil {
		t.Parallel() // a rig mostly waits for the kernel's grace periods
		return true
	}
	return labtest.RequireKernel(t, features...)
}

// forEachKind runs a test with a rig that has one source, once for each kind of source.
func forEachKind(t *testing.T, test func(*testing.T, *rig, *testSource)) {
	if !runsHere(t) {
		return
	}
	for kind := range kinds {
		t.Run(kindNames[kind], func(t *testing.T) {
			r := newRig(t, Config{})
			test(t, r, r.addSource(kind))
		})
	}
}

// A rig is a bridge with a Keeper and the workloads a and b. Its ports are TAP devices. The kernel
// forwards a frame while it is being written to such a device, so no test has to wait for a frame.
//
// The Keeper's loop does not run by itself. A test calls repair instead.
type rig struct {
	t      *testing.T
	bridge *netlink.Bridge
	host   *endpoint
	a, b   *endpoint

	keeper     *Keeper
	loop       *repair.Loop
	now        time.Time
	clientPort uint16 // the latest source port
}

// An endpoint is a workload, or the host's own interface on the bridge.
type endpoint struct {
	Port

	index        int
	tap          int
	portMAC      net.HardwareAddr // of the bridge's end
	addr4, addr6 netip.Addr
}

func newEndpoint(name string, n byte) *endpoint {
	e := &endpoint{
		portMAC: slices.Concat(device.PortMACPrefix, []byte{0, 0, n}),
		addr4:   netip.AddrFrom4([4]byte{10, 32, 0, n}),
		addr6:   netip.AddrFrom16([16]byte{0xfd, 15: n}),
	}
	e.Port = Port{
		Name:      name,
		Attached:  true,
		MAC:       net.HardwareAddr{2, 0, 0, 0, 0, n},
		Addresses: []netip.Prefix{netip.PrefixFrom(e.addr4, 24), netip.PrefixFrom(e.addr6, 64)},
	}
	return e
}

// newRig moves the calling goroutine into a new network namespace for the rest of its life.
func newRig(t *testing.T, c Config) *rig {
	labtest.RequireTAP(t)
	runtime.LockOSThread()
	require.NoError(t, unix.Unshare(unix.CLONE_NEWNET))

	// The kernel must send no frames of its own, and only the Keeper may turn on br_netfilter.
	for name, value := range map[string]string{
		"ipv6/conf/default/disable_ipv6":  "1",
		"bridge/bridge-nf-call-iptables":  "0",
		"bridge/bridge-nf-call-ip6tables": "0",
	} {
		require.NoError(t, os.WriteFile("/proc/sys/net/"+name, []byte(value), 0))
	}

	r := &rig{t: t, host: newEndpoint(bridgeName, 100), now: time.Now(), clientPort: 40000}
	r.bridge = &netlink.Bridge{
		LinkAttrs:         netlink.LinkAttrs{Name: bridgeName, HardwareAddr: r.host.MAC, Flags: net.FlagUp},
		MulticastSnooping: new(false),
	}
	require.NoError(t, netlink.LinkAdd(r.bridge))
	r.addHostAddress(r.host.addr4)

	r.open(c)
	r.a = r.attach(newEndpoint("a", 1))
	r.b = r.attach(newEndpoint("b", 2))
	return r
}

func (r *rig) addHostAddress(addr netip.Addr) {
	subnet := &net.IPNet{IP: addr.AsSlice(), Mask: net.CIDRMask(24, 32)}
	require.NoError(r.t, netlink.AddrAdd(r.bridge, &netlink.Addr{IPNet: subnet}))
}

// open starts a run of the Keeper. The kernel keeps the state of the previous run.
func (r *rig) open(c Config) {
	require.NoError(r.t, r.tryOpen(c))
}

func (r *rig) tryOpen(c Config) (err error) {
	c.Bridge = bridgeName
	c.PeerPort = 6783
	c.Exists = func(string) bool { return true }
	c.Log = slog.New(slog.DiscardHandler)
	if c.Recheck == nil {
		c.Recheck = func(string) {}
	}

	r.loop = repair.NewLoop(c.Log)
	r.keeper, err = Open(r.loop, c)
	return err
}

// restart starts another run, which has no sources yet.
func (r *rig) restart() { r.open(Config{Ports: []Port{r.a.Port, r.b.Port}}) }

func (r *rig) attach(e *endpoint) *endpoint {
	t := r.t
	var err error
	e.tap, err = unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	require.NoError(t, err)
	t.Cleanup(func() { _ = unix.Close(e.tap) })

	// A persistent device disappears with its namespace, which saves the wait for its removal.
	request, err := unix.NewIfreq(e.Name)
	require.NoError(t, err)
	request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI)
	require.NoError(t, unix.IoctlIfreq(e.tap, unix.TUNSETIFF, request))
	require.NoError(t, unix.IoctlSetInt(e.tap, unix.TUNSETPERSIST, 1))

	link, err := netlink.LinkByName(e.Name)
	require.NoError(t, err)
	e.index = link.Attrs().Index
	r.set(e)

	require.NoError(t, errors.Join(
		netlink.LinkSetHardwareAddr(link, e.portMAC),
		netlink.LinkSetMaster(link, r.bridge),
		netlink.LinkSetUp(link),
		netlink.NeighSet(&netlink.Neigh{
			LinkIndex: e.index, Family: unix.AF_BRIDGE, Flags: netlink.NTF_MASTER, State: netlink.NUD_NOARP, HardwareAddr: e.MAC,
		}),
	))

	// Reading a device makes the kernel finish its change of state, so the bridge forwards at once.
	for _, name := range []string{e.Name, bridgeName} {
		_, err = netlink.LinkByName(name)
		require.NoError(t, err)
	}
	return e
}

// set passes the record of a workload to the Keeper, and sets its tc filters.
func (r *rig) set(e *endpoint) {
	_, err := r.keeper.Set(e.Port)
	require.NoError(r.t, err)
	r.filter(e)
}

func (r *rig) filter(e *endpoint) {
	_, err := r.keeper.Filter(e.Name, e.index)
	require.NoError(r.t, err)
}

// repair runs each task of the Keeper's loop once.
func (r *rig) repair() {
	r.now = r.now.Add(time.Minute)
	r.loop.Pass(r.t.Context(), r.now)

	_, faults := r.loop.Status()
	require.Empty(r.t, faults)
}

// write passes a frame to the bridge on behalf of a workload.
func (r *rig) write(from *endpoint, frame []byte) {
	_, err := unix.Write(from.tap, frame)
	require.NoError(r.t, err)
}

// received reads all frames that a workload has received, and reports whether any ends with suffix.
func (e *endpoint) received(suffix []byte) (found bool) {
	buf := make([]byte, 2048)
	for {
		n, err := unix.Read(e.tap, buf)
		if err != nil {
			return found
		}
		found = found || bytes.HasSuffix(buf[:n], suffix)
	}
}

// passes reports whether a packet, which starts with its EtherType, gets from one workload to another.
func (r *rig) passes(from, to *endpoint, packet []byte) bool {
	return r.passesVia(from, to, to.MAC, packet)
}

// passesVia is like passes for a frame with any destination address.
func (r *rig) passesVia(from, to *endpoint, mac net.HardwareAddr, packet []byte) bool {
	frame := slices.Concat(mac, from.MAC, packet)
	to.received(nil)
	r.write(from, frame)
	return to.received(frame)
}

// A flow is a UDP connection between two workloads.
type flow struct {
	rig            *rig
	client, server *endpoint
	from, to       netip.AddrPort
}

// flow returns a new IPv4 connection, which has sent no packet yet.
func (r *rig) flow(client, server *endpoint, port uint16) flow {
	r.clientPort++
	return flow{r, client, server, netip.AddrPortFrom(client.addr4, r.clientPort), netip.AddrPortFrom(server.addr4, port)}
}

func (f flow) overIPv6() flow {
	f.from = netip.AddrPortFrom(f.client.addr6, f.from.Port())
	f.to = netip.AddrPortFrom(f.server.addr6, f.to.Port())
	return f
}

func (f flow) request() bool  { return f.rig.passes(f.client, f.server, udp(f.from, f.to)) }
func (f flow) response() bool { return f.rig.passes(f.server, f.client, udp(f.to, f.from)) }

// hostSocket returns a UDP socket of the host.
func (r *rig) hostSocket(local netip.AddrPort) (fd int) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	require.NoError(r.t, err)
	require.NoError(r.t, unix.Bind(fd, &unix.SockaddrInet4{Addr: local.Addr().As4(), Port: int(local.Port())}))
	return fd
}

// reachesHost reports whether a workload can open a connection to an address of the host.
func (r *rig) reachesHost(from *endpoint, addr netip.Addr, port uint16) bool {
	to := netip.AddrPortFrom(addr, port)
	fd := r.hostSocket(to)
	defer unix.Close(fd)

	r.write(from, slices.Concat(r.host.MAC, from.MAC, udp(r.flow(from, r.host, port).from, to)))
	_, err := unix.Read(fd, make([]byte, 1))
	return err == nil
}

// hostReaches reports whether the host can open a connection to a workload.
func (r *rig) hostReaches(to *endpoint, port uint16) bool {
	neighbour := netlink.Neigh{LinkIndex: r.bridge.Index, State: netlink.NUD_PERMANENT, IP: to.addr4.AsSlice(), HardwareAddr: to.MAC}
	require.NoError(r.t, netlink.NeighSet(&neighbour))

	fd := r.hostSocket(r.flow(r.host, to, port).from)
	defer unix.Close(fd)

	payload := []byte("from the host")
	_ = unix.Sendto(fd, payload, 0, &unix.SockaddrInet4{Addr: to.addr4.As4(), Port: int(port)}) // a rule may refuse it
	return to.received(payload)
}

// A testSource is a Source with the state that its user would keep.
type testSource struct {
	*Source

	rig   *rig
	mu    sync.Mutex
	rules Change // without ports
	judge func(Flow) Fate
}

// The IDs of the chains that allow allowedPort.
const ingressChain, egressChain = 1, 2

// addSource adds a source whose lists are not loaded yet. A previous run has restricted some ports.
func (r *rig) addSource(kind Kind, previous ...*endpoint) *testSource {
	s := &testSource{rig: r, judge: func(Flow) Fate { return Keep }}

	var blocks []acl.Block
	for _, subnet := range r.host.Addresses {
		span := acl.SpanOf(subnet)
		ports := acl.PortRange{Protocol: unix.IPPROTO_UDP, First: allowedPort, Last: allowedPort}
		blocks = append(blocks, acl.Block{First: span.First, Last: span.Last, Ports: ports})
	}
	s.rules.Reset = true
	s.rules.Range6 = netip.MustParsePrefix("fd00::/64")
	s.rules.AddedChains = []acl.Chain{
		{ID: ingressChain, Direction: acl.Ingress, Blocks: blocks, Groupings: [2]bool{true, true}},
		{ID: egressChain, Direction: acl.Egress, Blocks: blocks, Groupings: [2]bool{true, true}},
	}

	ports := map[string]PortChange{}
	for _, e := range previous {
		ports[e.Name] = PortChange{Restriction: Restriction{Guarded: true}}
	}
	s.Source = r.keeper.AddSource(SourceConfig{
		Kind:  kind,
		Table: policyTable,
		Ports: ports,
		Lock:  &s.mu,
		Rules: func() Change { return s.rules },
		Judge: func(f Flow) Fate { return s.judge(f) },
	})
	return s
}

// The restrictions of a workload with lists.
var (
	outbound = Restriction{Sent: true}
	inbound  = Restriction{Received: true, Guarded: true}
	both     = Restriction{Sent: true, Received: true}
)

// subjects returns the subjects that a restriction needs.
func (e *endpoint) subjects(r Restriction) (list []acl.Subject) {
	for _, addr := range []netip.Addr{e.addr4, e.addr6} {
		if r.Sent {
			list = append(list, acl.Subject{Addr: addr, Direction: acl.Egress, Chain: egressChain})
		}
		if r.Received {
			list = append(list, acl.Subject{Addr: addr, Direction: acl.Ingress, Chain: ingressChain})
		}
	}
	return list
}

// restrict gives lists to a workload that has none.
func (s *testSource) restrict(e *endpoint, r Restriction) {
	update := acl.Update{Reset: len(s.rules.AddedSubjects) == 0, AddedSubjects: e.subjects(r)}
	s.rules.AddedSubjects = append(s.rules.AddedSubjects, update.AddedSubjects...)
	s.apply(Change{Update: update, Ports: map[string]PortChange{e.Name: {Restriction: r}}})
}

func (s *testSource) apply(c Change) {
	s.mu.Lock()
	defer s.mu.Unlock()

	require.NoError(s.rig.t, s.Prepare(func() []netip.Prefix { return nil }))
	require.NoError(s.rig.t, s.Apply(c))
}

const inetTable, bridgeTable = nftables.TableFamilyINet, nftables.TableFamilyBridge

// deleteTables deletes some of the source's tables, as another program would.
func (s *testSource) deleteTables(families ...nftables.TableFamily) {
	for _, family := range families {
		s.rig.deleteTable(family, s.cfg.Table)
	}
}

func (r *rig) deleteTable(family nftables.TableFamily, name string) {
	rules, err := nft.NewTable(family, name, 0).Remove()
	require.NoError(r.t, err)
	require.NotZero(r.t, rules)
}

// restoreTables does the part of a repair that precedes the review of the open connections.
func (s *testSource) restoreTables() {
	s.lock.Lock()
	defer s.lock.Unlock()

	require.NoError(s.rig.t, s.Source.rules.Apply())
	require.NoError(s.rig.t, s.passage.Apply())
}
