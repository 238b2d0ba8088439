package hostnet_test

import (
	"errors"
	"net"
	"net/netip"
	"testing"

	"github.com/mdlayher/netlink"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/tchook"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/record"
)

const hypervisorTAP = "tap100i0"

// existingGuest returns the attachment of a guest whose device createTAP creates.
func existingGuest() hostnet.Attachment {
	return hostnet.Attachment{
		Port:      hypervisorTAP,
		TAP:       true,
		Existing:  true,
		DHCP:      true,
		MAC:       net.HardwareAddr{0xbc, 0x24, 0x11, 0, 0, 1},
		Addresses: prefixes("10.32.0.2/12"),
	}
}

// createTAP does a hypervisor's part. It deletes the previous device, if there is one.
func createTAP(t *testing.T) {
	labtest.RequireTAP(t)
	remove := func() {
		if exists(hypervisorTAP) {
			ip(t, nil, "link del "+hypervisorTAP)
		}
	}

	remove()
	ip(t, nil, "tuntap add "+hypervisorTAP+" mode tap", "link set "+hypervisorTAP+" up")
	t.Cleanup(remove)
}

func lookUp(t *testing.T, name string) device.Link {
	l, err := device.Lookup(name)
	require.NoError(t, err)
	return l
}

// isFiltered reports whether a device has any tc filter or tcx program.
func isFiltered(t *testing.T, index int) bool {
	conn, err := netlink.Dial(unix.NETLINK_ROUTE, nil)
	require.NoError(t, err)
	defer conn.Close()

	for _, hook := range []tchook.Hook{tchook.Ingress(index), tchook.Egress(index)} {
		state, err := tchook.Inspect(conn, hook)
		require.NoError(t, err)
		if len(state.Filters)+len(state.Programs) > 0 {
			return true
		}
	}
	return false
}

// requireReleased checks that the hypervisor's device exists, is cut off, and has no trace of the Host.
func requireReleased(t *testing.T) {
	t.Helper()
	l := lookUp(t, hypervisorTAP)

	require.False(t, l.Up)
	require.Zero(t, l.Master)
	require.False(t, isFiltered(t, l.Index))
	require.NotContains(t, ip(t, nil, "link show "+hypervisorTAP), "overweave")
}

func requirePorts(t *testing.T, h *hostnet.Host, want ...string) {
	t.Helper()
	ports, err := h.Ports()
	require.NoError(t, err)
	require.ElementsMatch(t, want, ports)
}

func TestExistingTAP(t *testing.T) {
	for _, mode := range []hostnet.Mode{hostnet.ModeBridge, hostnet.ModeFastdp} {
		t.Run(string(mode), func(t *testing.T) {
			if mode == hostnet.ModeFastdp && !labtest.RequireQuietKernel(t, lab.OpenVSwitch) {
				return
			}
			createTAP(t)
			var state record.MemStore
			h, stop := startWithDatapath(t, mode, &state)
			listen(t, attach(t, h, "container", "10.32.0.1/12"), ":80")

			a := existingGuest()
			a.Protect = func() error {
				l := lookUp(t, a.Port)
				require.Zero(t, l.Master)
				require.True(t, isFiltered(t, l.Index))
				return nil
			}
			guest, mac := boot(t, h, a)
			require.Equal(t, a.MAC, mac)
			works := func() bool { return connects(guest, "10.32.0.1:80") }
			eventually(t, "the guest reaches the container", works)

			t.Log("the next Host keeps the device, although Config.Attached does not list it")
			stop()
			h, _ = startWithDatapath(t, mode, &state)
			requirePorts(t, h, "container", a.Port)
			for range 2 {
				require.NoError(t, h.Detach(t.Context(), a.Port))
				requireReleased(t)
			}
			requirePorts(t, h, "container")
			require.False(t, works())

			_, err := h.Attach(t.Context(), a)
			require.NoError(t, err)
			eventually(t, "the guest returns", works)
		})
	}
}

func TestFailedAttachReleasesExistingTAP(t *testing.T) {
	createTAP(t)
	h, _ := start(t, hostnet.Config{})

	a := existingGuest()
	failure := errors.New("no protection")
	a.Protect = func() error { return failure }
	_, err := h.Attach(t.Context(), a)

	require.ErrorIs(t, err, failure)
	requireReleased(t)
	requirePorts(t, h)
}

func TestExistingTAPRefusals(t *testing.T) {
	if !labtest.RequireQuietKernel(t, lab.NFTables) {
		return
	}
	createTAP(t)
	h, _ := start(t, hostnet.Config{Networks: allNetworks})
	attach(t, h, "container", "10.32.0.1/12")
	_, err := h.Attach(t.Context(), hostnet.Attachment{Port: "own", TAP: true})
	require.NoError(t, err)

	ip(t, nil,
		"link add vmbr0 type bridge",
		"tuntap add bridged mode tap", "link set bridged master vmbr0",
		"tuntap add routed mode tap", "addr add 192.0.2.1/24 dev routed",
		"tuntap add tunnel mode tun",
		"tuntap add vxlan-guest mode tap",
		"tuntap add second mode tap", `link set second alias "overweave other second 02:00:00:00:00:01"`,
		"link property add dev "+hypervisorTAP+" altname nickname")
	defer ip(t, nil, "link del bridged", "link del routed", "link del tunnel", "link del vxlan-guest", "link del second", "link del vmbr0")

	refuse := func(a hostnet.Attachment, reason string) {
		t.Helper()
		before, _ := device.Lookup(a.Port) // one of the devices is missing

		_, err := h.Attach(t.Context(), a)
		require.ErrorContains(t, err, reason)

		after, _ := device.Lookup(a.Port)
		require.Equal(t, before, after)
	}
	for port, reason := range map[string]string{
		"missing":     "does not exist",
		"container":   "not a TAP device",
		"tunnel":      "not a TAP device",
		"own":         "belongs to bridge weave",
		"second":      "belongs to bridge other",
		"bridged":     "ip link set bridged nomaster",
		"routed":      "192.0.2.1/24",
		"vxlan-guest": "reserved",
		"nickname":    "use " + hypervisorTAP,
	} {
		a := existingGuest()
		a.Port = port
		refuse(a, reason)
	}

	member := existingGuest()
	member.Network = netip.MustParsePrefix("10.33.0.0/24")
	member.Addresses = prefixes("10.33.0.2/24")
	refuse(member, "requires the MAC address 02:77:0a:21:00:02")
	member.MAC = net.HardwareAddr{0x02, 0x77, 10, 33, 0, 3}
	refuse(member, "requires the MAC address 02:77:0a:21:00:02")
	requirePorts(t, h, "container", "own")

	_, err = h.Attach(t.Context(), existingGuest())
	require.NoError(t, err)
	other := existingGuest()
	other.MAC[5]++
	refuse(other, "with the MAC address bc:24:11:00:00:01")
}

func TestRecreatedTAPStaysOffTheBridge(t *testing.T) {
	createTAP(t)
	a := existingGuest()
	h, stop := start(t, hostnet.Config{})
	_, err := h.Attach(t.Context(), a)
	require.NoError(t, err)

	recreate := func() {
		createTAP(t)
		ip(t, nil, "link set "+a.Port+" master weave")
	}
	evicted := func() bool { return lookUp(t, a.Port).Master == 0 }

	t.Log("while the Host runs")
	recreate()
	eventually(t, "the device leaves the bridge", evicted)
	require.NoError(t, h.Suspend(a.Port, false))
	requireReleased(t)
	requirePorts(t, h)

	_, err = h.Attach(t.Context(), a)
	require.NoError(t, err)
	requirePorts(t, h, a.Port)
	require.True(t, isFiltered(t, lookUp(t, a.Port).Index))

	t.Log("between two runs")
	stop()
	recreate()
	c := hostnet.Config{Attached: []hostnet.Attachment{a}}
	_, stop = start(t, c)
	eventually(t, "the device leaves the bridge", evicted)
	stop()

	t.Log("just before Detach")
	recreate()
	start(t, c, func(h *hostnet.Host) {
		require.NoError(t, h.Detach(t.Context(), a.Port))
		requireReleased(t)
	})
}

// Incus can give the name of a stopped guest's device to the veth pair of a container.
func TestNameOfExistingTAPIsReused(t *testing.T) {
	createTAP(t)
	h, _ := start(t, hostnet.Config{})
	_, err := h.Attach(t.Context(), existingGuest())
	require.NoError(t, err)

	ip(t, nil, "link del "+hypervisorTAP, "link add "+hypervisorTAP+" type veth")
	requirePorts(t, h)

	require.NoError(t, h.Detach(t.Context(), hypervisorTAP))
	requireReleased(t)
}
