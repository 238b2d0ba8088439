package e2e

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/rig/bareplane"
	"github.com/overweave/overweave/internal/rig/weavetest"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/sleeve"
	"github.com/overweave/overweave/sleeve/port"
)

// weaveMTU is the MTU of bridges and containers of Weave Net without fast datapath.
const weaveMTU = 65535

// weaveRange is the address range of the clusters.
var weaveRange = netip.MustParsePrefix("10.32.0.0/12")

// weaveHost is a host with Weave Net without fast datapath: sections 9.1, 9.2 and 9.7 of docs/protocol/weavenet-overlay.md.
type weaveHost struct {
	*host
	name      peer.Name
	underlay  netip.Addr
	peers     []string
	container *lab.Namespace
	addr      netip.Prefix // of the container
	file      string       // the data file
	password  string       // of Weave Net; may be empty
	dnsName   string       // of the container; may be empty
	stop      func()       // ends the stand-in for Weave Net; nil if none runs
	daemon    *lab.Cmd
}

// newWeaveCluster returns hosts with a container and a part of the address range each. Weave Net does not run yet.
func newWeaveCluster(t *testing.T, size int) (hosts []*weaveHost) {
	l := labtest.New(t)
	underlay, err := l.Switch("underlay")
	require.NoError(t, err)
	var all []string
	for i := range size {
		all = append(all, fmt.Sprintf("10.99.0.%d", i+1))
	}
	ring := weavetest.Ring{Start: weavetest.Number(weaveRange.Addr()), End: weavetest.Number(weaveRange.Addr()) + 1<<20}
	for i, address := range all {
		h := &weaveHost{host: addHost(t, l, address), name: peer.Name(0x020000000100 + uint64(i)), underlay: netip.MustParseAddr(address)}
		h.peers = append(append([]string{}, all[:i]...), all[i+1:]...)
		_, err := underlay.Join(h.Host, netip.PrefixFrom(h.underlay, 24))
		require.NoError(t, err)
		ring.Seeds = append(ring.Seeds, uint64(h.name))
		ring.Entries = append(ring.Entries, weavetest.Token{Token: ring.Start + uint64(i)<<16, Peer: uint64(h.name), Free: 1<<16 - 1})
		hosts = append(hosts, h)
	}
	for i, h := range hosts {
		ring.Peer = uint64(h.name)
		h.addr = netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 32 + byte(i), 0, 1}), 12)
		h.file = filepath.Join(h.dir, "weavedata.db")
		require.NoError(t, weavetest.WriteDataFile(h.file, weavetest.DataFile{Peer: uint64(h.name), Ring: ring, Owned: map[string]weavetest.Owned{
			h.owner(): {IsContainer: true, Cidrs: []weavetest.CIDR{{Addr: weavetest.Number(h.addr.Addr()), PrefixLen: 12}}},
		}}))
		h.wire()
	}
	return hosts
}

// owner returns the ID of the container in the data file.
func (h *weaveHost) owner() string { return fmt.Sprintf("%064x", uint64(h.name)) }

// wire creates the devices of Weave Net, and a container with a process.
func (h *weaveHost) wire() {
	h.container = h.host.container("container-" + h.underlay.String())
	h.occupy(h.container)
	mac := h.name.Bytes()
	require.NoError(h.t, h.Do(func() error {
		if _, err := device.EnsureBridge(device.Bridge{Name: "weave", MAC: mac[:], MTU: weaveMTU}); err != nil {
			return err
		}
		if _, err := device.EnsurePair(device.Pair{Bridge: "weave", Inner: "vethwe-bridge", Outer: "vethwe-pcap", MTU: weaveMTU}); err != nil {
			return err
		}
		_, err := device.Attach(h.t.Context(), device.Attachment{
			Bridge: "weave", NetNS: h.container.Path(), HostName: device.HostName("1234"), MTU: weaveMTU, Addresses: []netip.Prefix{h.addr},
		})
		return err
	}))
}

// labNetwork opens the connections of a mesh in a host's namespace.
type labNetwork struct{ *lab.Host }

func (n labNetwork) Listen(_ context.Context, addr netip.AddrPort) (net.Listener, error) {
	return n.Host.Listen("tcp", addr.String())
}

func (n labNetwork) Dial(ctx context.Context, _ netip.Addr, to netip.AddrPort) (net.Conn, error) {
	return n.DialContext(ctx, "tcp", to.String())
}

func (labNetwork) Resolve(_ context.Context, host string) ([]netip.Addr, error) {
	addr, err := netip.ParseAddr(host)
	return []netip.Addr{addr}, err
}

// runWeaveNet runs a substitute for Weave Net 2.8: a peer with only the protocol and the overlay of Weave Net, which captures
// frames on the same device, and stores its ring and addresses in the data file in the format of Weave Net.
func (h *weaveHost) runWeaveNet() {
	h.t.Helper()
	_, err := weavetest.ReadDataFile(h.file)
	require.NoError(h.t, err)
	saved, err := ipam.ReadWeaveNet(h.file)
	require.NoError(h.t, err)
	lock := lockDataFile(h.t, h.file)
	store := new(ipam.MemStore)
	require.NoError(h.t, store.Commit(ipam.Change{State: saved.State, Put: saved.Holdings}))

	var socket *sleeve.Socket
	var capture *port.Packet
	require.NoError(h.t, h.Do(func() (err error) {
		if socket, err = sleeve.Listen(netip.AddrPortFrom(netip.IPv4Unspecified(), mesh.DefaultPort)); err == nil {
			capture, err = port.OpenPacket(port.PacketConfig{Interface: "vethwe-pcap"})
		}
		return err
	}))
	frames, err := sleeve.New(sleeve.Config{Self: h.name, Socket: socket})
	require.NoError(h.t, err)
	sw, err := vswitch.NewSwitch(vswitch.SwitchConfig{Self: h.name, Overlays: []overlay.Overlay{frames}, Port: capture, Forwarder: vswitch.NewForwarder(h.name)})
	require.NoError(h.t, err)
	router, err := mesh.New(mesh.Config{
		Name: h.name, Listen: netip.AddrPortFrom(netip.IPv4Unspecified(), mesh.DefaultPort), Targets: h.peers, NoDeltas: true,
		Password: []byte(h.password), Plaintext: h.password == "", MinSecurity: mesh.SecurityLegacy,
		Network: labNetwork{h.Host},
	})
	require.NoError(h.t, err)
	require.NoError(h.t, router.SetDataPlane(bareplane.Of(sw)))
	addresses, err := ipam.New(ipam.Config{Bus: router, Universe: weaveRange, Store: store})
	require.NoError(h.t, err)
	engines := []func(context.Context) error{frames.Run, sw.Run, router.Run, addresses.Run}

	if h.dnsName != "" {
		names, err := dns.New(dns.Config{Bus: router})
		require.NoError(h.t, err)
		require.NoError(h.t, names.Register(h.dnsName, h.owner(), h.addr.Addr()))
		engines = append(engines, names.Run)
	}

	ctx, cancel := context.WithCancel(context.Background())
	g, ctx := errgroup.WithContext(ctx)
	for _, run := range engines {
		g.Go(func() error { return run(ctx) })
	}
	h.stop = func() {
		h.stop = nil
		cancel()
		err := g.Wait()
		require.NoError(h.t, errors.Join(capture.Close(), ignoreClosed(socket.Close()), ignoreCanceled(err)))
		saved, err := store.Load()
		require.NoError(h.t, err)
		// A daemon that waits for the lock must not see the old contents.
		require.NoError(h.t, ipam.WriteWeaveNet(h.file+".new", saved))
		require.NoError(h.t, errors.Join(os.Rename(h.file+".new", h.file), lock.Close()))
	}
	h.t.Cleanup(func() {
		if h.stop != nil {
			h.stop()
		}
	})
}

func ignoreClosed(err error) error {
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}

func ignoreCanceled(err error) error {
	if errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}
