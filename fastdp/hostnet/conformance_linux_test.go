package hostnet_test

import (
	"cmp"
	"errors"
	"net/netip"
	"os"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/hostnet/hostnettest"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestConformance(t *testing.T) {
	labtest.Require(t)
	labtest.RequireTAP(t)
	testConformance(t, hostnet.ModeBridge)
}

func TestConformanceWithVXLAN(t *testing.T) {
	labtest.Require(t)
	labtest.RequireTAP(t)
	if err := fastdp.ProbeBridge(); err != nil {
		t.Skip(err)
	}
	testConformance(t, hostnet.ModeBridgedVXLAN)
}

func TestConformanceWithDatapath(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.OpenVSwitch) {
		return
	}
	labtest.RequireTAP(t)

	for _, mode := range []hostnet.Mode{hostnet.ModeFastdp, hostnet.ModeBridgedFastdp} {
		t.Run(string(mode), func(t *testing.T) { testConformance(t, mode) })
	}
}

func testConformance(t *testing.T, mode hostnet.Mode) {
	// An earlier test in this namespace may have left its bridge.
	links, err := wiring.ReadLinks()
	require.NoError(t, err)
	require.NoError(t, wiring.Reset(hostnet.DefaultBridge, links, wiring.Wiring{}, func(wiring.Wiring) error { return nil }))

	hostnettest.TestWiring(t, func(t *testing.T) hostnettest.Subject { return subject(t, mode) })
}

func subject(t *testing.T, mode hostnet.Mode) hostnettest.Subject {
	return hostnettest.Subject{
		Mode: mode,
		Open: func(c hostnet.Config) (hostnet.Wiring, error) {
			h, err := hostnet.Open(c)
			if err != nil {
				return nil, err
			}
			return h, nil
		},
		NewNetNS: func() (string, func()) {
			l := labtest.New(t)
			ns, err := l.Host("container")
			require.NoError(t, err)
			t.Cleanup(func() { removePorts(t, ns.Path()) })
			return ns.Path(), func() {
				ports, err := device.Ports(ns.Path())
				require.NoError(t, errors.Join(err, l.Close()))
				eventually(t, "the kernel destroys the namespace", func() bool { return !slices.ContainsFunc(ports, exists) })
			}
		},
		AddTAP: func(name string) {
			tap := &netlink.Tuntap{LinkAttrs: netlink.LinkAttrs{Name: name}, Mode: netlink.TUNTAP_MODE_TAP, Owner: uint32(os.Geteuid())}
			require.NoError(t, netlink.LinkAdd(tap))
			t.Cleanup(func() { require.NoError(t, netlink.LinkDel(tap)) })
		},
		Devices: func(netns string) []hostnettest.Device { return readIn(t, netns, readDevices) },
		Routes:  func(netns string) []hostnettest.Route { return readIn(t, netns, readRoutes) },
	}
}

// readIn calls read in a namespace, or on the host if netns is empty.
func readIn[T any](t *testing.T, netns string, read func() (T, error)) (result T) {
	do := func() (err error) {
		result, err = read()
		return err
	}
	if netns == "" {
		require.NoError(t, do())
		return result
	}

	ns, err := namespace.Open(netns)
	require.NoError(t, err)
	defer ns.Close()
	require.NoError(t, ns.Do(do))
	return result
}

func readDevices() (list []hostnettest.Device, err error) {
	links, err := wiring.ReadLinks()
	for _, l := range links.ByName {
		v4, _ := device.Addresses(l.Name) // the device of an earlier test may just be disappearing
		v6, _ := device.Addresses6(l.Name)
		list = append(list, hostnettest.Device{
			Name:      l.Name,
			Kind:      l.Kind,
			MAC:       l.MAC,
			MTU:       l.MTU,
			Up:        l.Up,
			Master:    links.ByIndex[l.Master].Name,
			Addresses: slices.Concat(v4, v6),
		})
	}
	return list, err
}

// readRoutes returns the routes via the overlay's devices, without the link-local route.
func readRoutes() (list []hostnettest.Route, err error) {
	routes, err := netlink.RouteList(nil, netlink.FAMILY_ALL)
	for _, r := range routes {
		destination := netip.MustParsePrefix(r.Dst.String())
		l, _ := device.LookupIndex(r.LinkIndex)
		if destination.Addr().IsLinkLocalUnicast() || (l.Kind != "veth" && l.Name != hostnet.DefaultBridge) {
			continue
		}

		gateway, _ := netip.AddrFromSlice(r.Gw)
		list = append(list, hostnettest.Route{Destination: destination, Gateway: gateway.Unmap(), Device: l.Name, Metric: r.Priority})
	}

	slices.SortFunc(list, func(a, b hostnettest.Route) int {
		return cmp.Or(a.Destination.Compare(b.Destination), cmp.Compare(a.Metric, b.Metric))
	})
	return list, err
}
