package hostnet_test

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/record"
	"github.com/overweave/overweave/mesh/vswitch"
)

// boot attaches a TAP device and starts a guest on it.
func boot(t *testing.T, h *hostnet.Host, a hostnet.Attachment) (*lab.Namespace, net.HardwareAddr) {
	t.Helper()
	labtest.RequireTAP(t)
	a.TAP = true
	mac, err := h.Attach(t.Context(), a)
	require.NoError(t, err)
	return labtest.TAPGuest(t, nil, a.Port, mac, a.Addresses...), mac
}

func TestTAP(t *testing.T) {
	for _, mode := range []hostnet.Mode{hostnet.ModeBridge, hostnet.ModeBridgedVXLAN, hostnet.ModeBridgedFastdp, hostnet.ModeFastdp} {
		t.Run(string(mode), func(t *testing.T) {
			labtest.Heavy(t)
			if (mode == hostnet.ModeBridgedFastdp || mode == hostnet.ModeFastdp) && !labtest.RequireQuietKernel(t, lab.OpenVSwitch) {
				return
			}
			labtest.RequireTAP(t)
			var state record.MemStore
			h, stop := startWithDatapath(t, mode, &state)
			a := hostnet.Attachment{Port: "tap-vm", TAP: true, Addresses: prefixes("10.32.0.2/12")}
			guest, mac := boot(t, h, a)
			listen(t, attach(t, h, "container", "10.32.0.1/12"), ":80")
			works := func() bool { return connects(guest, "10.32.0.1:80") }
			eventually(t, "the guest reaches the container", works)
			link, err := device.Lookup(a.Port)
			require.NoError(t, err)
			require.NotEqual(t, mac, link.MAC)
			require.Equal(t, h.Status().MTU, link.MTU)

			stop()
			h, _ = startWithDatapath(t, mode, &state)
			ports, err := h.Ports()
			require.NoError(t, err)
			require.Equal(t, []string{"container", "tap-vm"}, ports)
			for _, damage := range []string{"down", "nomaster", "mtu 1000", "alias mine"} {
				if damage == "nomaster" && mode == hostnet.ModeFastdp {
					continue // only Open vSwitch can remove its ports
				}
				ip(t, nil, "link set tap-vm "+damage)
				eventually(t, damage, func() bool {
					now, _ := device.Lookup(a.Port)
					return now.Up && now.Master != 0 && now.MTU == link.MTU && now.Alias == link.Alias && works()
				})
			}
			again, err := h.Attach(t.Context(), a)
			require.NoError(t, err)
			require.Equal(t, mac, again)
			require.NoError(t, h.Detach(t.Context(), a.Port))
			require.False(t, exists(a.Port), "Detach works while the hypervisor has the device open")
		})
	}
}

// startWithDatapath is like start, but also runs the datapath if the mode has one.
func startWithDatapath(t *testing.T, mode hostnet.Mode, state record.Store) (*hostnet.Host, func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running errgroup.Group
	stopDatapath := func() { cancel(); require.NoError(t, running.Wait()) }
	t.Cleanup(stopDatapath)
	h, stop := start(t, hostnet.Config{Mode: mode, Store: state}, func(h *hostnet.Host) {
		if mode == hostnet.ModeBridge {
			return
		}
		d, err := h.NewDatapath(fastdp.Config{Forwarder: vswitch.NewForwarder(0x020000000001)})
		require.NoError(t, err)
		running.Go(func() error { return d.Run(ctx) })
		eventually(t, "the datapath runs", func() bool { return d.Status().Running })
	})
	return h, func() { stopDatapath(); stop() }
}

func TestTAPOfAnotherProgram(t *testing.T) {
	labtest.RequireTAP(t)
	h, _ := start(t, hostnet.Config{})
	ip(t, nil, "tuntap add foreign mode tap")
	defer ip(t, nil, "link del foreign")
	for _, name := range []string{"foreign", "vethwe-tap", "weave"} {
		_, err := h.Attach(t.Context(), hostnet.Attachment{Port: name, TAP: true})
		require.ErrorIs(t, err, hostnet.ErrAttached)

		// A device that Detach has released looks like "foreign", and Detach must be repeatable.
		err = h.Detach(t.Context(), name)
		require.Equal(t, name == "foreign", err == nil, "detach %s: %v", name, err)
		require.True(t, exists(name))
	}
}

func TestTAPIsIsolated(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables) {
		return
	}
	c := hostnet.Config{Networks: allNetworks}
	h, stop := start(t, c)
	// All three believe that they share one subnet, so only the host's rules keep them apart.
	shop := netip.MustParsePrefix("10.33.0.0/24")
	guest, _ := boot(t, h, hostnet.Attachment{Port: "tap-vm", Network: shop, Addresses: prefixes("10.33.0.2/12")})
	friend := newNetNS(t)
	_, err := h.Attach(t.Context(), hostnet.Attachment{Port: "friend", NetNS: friend.Path(), Network: shop, Addresses: prefixes("10.33.0.1/12")})
	require.NoError(t, err)
	stranger := attach(t, h, "stranger", "10.32.0.1/12")
	for _, ns := range []*lab.Namespace{guest, friend, stranger} {
		listen(t, ns, ":80")
	}
	stop()
	start(t, c)
	eventually(t, "the guest reaches its network", func() bool { return connects(guest, "10.33.0.1:80") })
	require.False(t, connects(guest, "10.32.0.1:80"))
	require.False(t, connects(stranger, "10.33.0.2:80"))
	ip(t, guest, "link set eth0 address 02:00:00:00:00:09")
	require.False(t, connects(guest, "10.32.0.1:80"), "the guest cannot leave its network")
}

func TestTAPIsGuarded(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables) {
		return
	}
	c := hostnet.Config{SpoofGuard: true, IPv6: true}
	h, stop := start(t, c)
	guest, _ := boot(t, h, hostnet.Attachment{Port: "tap-vm", Addresses: prefixes("10.32.0.2/12")})
	other := attach(t, h, "container", "10.32.0.1/12")
	listen(t, other, ":80")
	stop()
	start(t, c)
	eventually(t, "the guest may use its address", func() bool { return connects(guest, "10.32.0.1:80") })

	// The echo request follows the advertisement on the same path, so it shows that waiting longer is useless.
	const routerAdvertisement, echoRequest = 134, 128
	ip(t, guest, "addr add fe80::2/64 dev eth0 nodad")
	in, err := other.ListenPacket("ip6:ipv6-icmp", "::")
	require.NoError(t, err)
	defer in.Close()
	require.NoError(t, guest.Do(func() error {
		fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_ICMPV6)
		require.NoError(t, err)
		defer unix.Close(fd)
		eth0, err := device.Lookup("eth0")
		require.NoError(t, err)
		require.NoError(t, unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_MULTICAST_HOPS, 255))
		to := &unix.SockaddrInet6{Addr: netip.IPv6LinkLocalAllNodes().As16(), ZoneId: uint32(eth0.Index)}
		for _, kind := range []byte{routerAdvertisement, echoRequest} {
			require.NoError(t, unix.Sendto(fd, append([]byte{kind}, make([]byte, 15)...), 0, to))
		}
		return nil
	}))
	require.NoError(t, in.SetDeadline(time.Now().Add(30*time.Second)))
	var kinds []byte
	for message := make([]byte, 1500); !slices.Contains(kinds, echoRequest); kinds = append(kinds, message[0]) {
		_, _, err := in.ReadFrom(message)
		require.NoError(t, err)
	}
	require.NotContains(t, kinds, byte(routerAdvertisement))

	ip(t, guest, "addr del 10.32.0.2/12 dev eth0", "addr add 10.32.0.3/12 dev eth0")
	require.False(t, connects(guest, "10.32.0.1:80"))
}
