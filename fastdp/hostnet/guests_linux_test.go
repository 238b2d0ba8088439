package hostnet_test

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host"
	"github.com/overweave/overweave/fastdp/internal/host/guest"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/tapguest"
)

func TestSharedGateway(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables) {
		return
	}
	var gateways *guest.Gateways
	open := func(h *hostnet.Host) {
		_, gateways = (*host.Host)(h).OpenGuests()
		require.NoError(t, h.Expose(hostnet.Exposure{Addresses: prefixes("10.32.0.1/12")}))
	}
	h, stop := start(t, hostnet.Config{}, open)
	require.NoError(t, gateways.Set([]guest.Gateway{{Addr: netip.MustParseAddr("10.32.0.9")}}))
	listen(t, nil, "10.32.0.9:80")
	listen(t, nil, "10.32.0.1:80")
	local := attach(t, h, "local", "10.32.0.2/12")
	remote := attach(t, h, "vxlan-remote", "10.32.0.3/12") // the name makes the port an uplink
	works := func() bool { return connects(local, "10.32.0.9:80") }
	eventually(t, "the gateway responds", works)
	eventually(t, "the uplink works", func() bool { return connects(remote, "10.32.0.1:80") })
	require.False(t, connects(remote, "10.32.0.9:80"))
	own, err := device.Addresses("weave")
	require.NoError(t, err)
	require.Equal(t, prefixes("10.32.0.1/12"), own)

	ip(t, nil, "route del local 10.32.0.9")
	h.Wake()
	eventually(t, "the route is restored", works)
	stop()
	require.Contains(t, nfttest.Reload(t, nil), "10.32.0.9")
	eventually(t, "the gateway outlasts the Host", works)

	start(t, hostnet.Config{}, open)
	require.NoError(t, gateways.Set(nil))
	require.NotContains(t, ip(t, nil, "route show table local")+nfttest.List(t, nil), "10.32.0.9")
}

func TestSharedGatewayNeedsARP(t *testing.T) {
	start(t, hostnet.Config{}, func(h *hostnet.Host) {
		require.NoError(t, os.WriteFile("/proc/sys/net/ipv4/conf/weave/arp_ignore", []byte("1"), 0))
		_, gateways := (*host.Host)(h).OpenGuests()
		require.ErrorIs(t, gateways.Set(nil), errors.ErrUnsupported)
	})
}

func TestAwaitFrame(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables) {
		return
	}
	labtest.RequireTAP(t)
	var ports *guest.Ports
	h, _ := start(t, hostnet.Config{SpoofGuard: true}, func(h *hostnet.Host) { ports, _ = (*host.Host)(h).OpenGuests() })
	addrs := prefixes("10.32.0.2/12")
	mac, err := h.Attach(t.Context(), hostnet.Attachment{Port: "tap-vm", TAP: true, Addresses: addrs})
	require.NoError(t, err)
	await := func(timeout time.Duration) <-chan error {
		done := make(chan error, 1)
		go func() {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			done <- ports.AwaitFrame(ctx, guest.Guest{Port: "tap-vm", MAC: mac, Addresses: addrs})
		}()
		return done
	}
	ns := newNetNS(t)
	vm, err := tapguest.New(ns, "eth0", mac)
	require.NoError(t, err)
	defer vm.Close()
	tap, err := tapguest.Open(nil, "tap-vm")
	require.NoError(t, err)
	vm.Plug(tap)
	require.ErrorIs(t, <-await(150*time.Millisecond), context.DeadlineExceeded, "the host's own frames do not count")

	done := await(time.Minute)
	eventually(t, "a frame that the guard drops counts", func() bool { return vm.SendRARP() == nil && len(done) > 0 })
	require.NoError(t, <-done)

	t.Log("a silent guest whose hypervisor starts late")
	require.NoError(t, tap.Close())
	done = await(time.Minute)
	ip(t, ns, "link set eth0 mtu 1000 address "+mac.String(), "addr add 10.32.0.2/12 dev eth0", "link set eth0 up") // too small for IPv6
	tap, err = tapguest.Open(nil, "tap-vm")
	require.NoError(t, err)
	vm.Plug(tap)
	require.NoError(t, <-done)

	require.NoError(t, tap.Close())
	done = await(time.Minute)
	require.NoError(t, h.Detach(t.Context(), "tap-vm"))
	require.ErrorIs(t, <-done, device.ErrNoDevice)
}
