package hostnet_test

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/record"
)

// removePorts deletes a namespace's veth pairs at once, so that the next test can reuse their names.
func removePorts(t *testing.T, netns string) {
	ports, _ := device.Ports(netns)
	for _, port := range ports {
		require.NoError(t, device.RemovePair(port))
	}
}

func exists(name string) bool {
	found, _ := device.Exists(name)
	return found
}

func TestInvalidConfig(t *testing.T) {
	for want, c := range map[string]hostnet.Config{
		"missing Config.Peer":         {},
		`unknown mode "fast"`:         {Peer: overlay.Local{Name: 1}, Mode: "fast"},
		"invalid MTU -1":              {Peer: overlay.Local{Name: 1}, MTU: -1},
		"invalid network device name": {Peer: overlay.Local{Name: 1}, Bridge: "a b"},
	} {
		_, err := hostnet.Open(c)
		require.ErrorContains(t, err, want)
	}
}

func TestLifecycle(t *testing.T) {
	c := hostnet.Config{Bridge: "lifecycle"}
	h, stop := start(t, c)
	_, err := hostnet.Open(hostnet.Config{Peer: overlay.Local{Name: 2}, Bridge: c.Bridge})
	require.ErrorIs(t, err, hostnet.ErrInUse)
	_, err = h.NewDatapath(fastdp.Config{})
	require.ErrorIs(t, err, errors.ErrUnsupported)
	attach(t, h, "stays", "10.32.0.1/12")
	stop()
	require.NoError(t, h.Close())
	_, err = h.Attach(t.Context(), hostnet.Attachment{Port: "late"})
	require.ErrorIs(t, err, net.ErrClosed)

	h, stop = start(t, c)
	require.True(t, h.Status().Adopted)
	ports, err := h.Ports()
	require.NoError(t, err)
	require.Equal(t, []string{"stays"}, ports, "the container is found without stored state")
	require.NoError(t, h.Detach(t.Context(), "stays"))
	stop()
	require.False(t, exists(c.Bridge), "an unused bridge is removed")
}

func TestStateRemovesTheOldBridge(t *testing.T) {
	labtest.Heavy(t)
	store := new(record.MemStore)
	h, stop := start(t, hostnet.Config{Bridge: "old", Store: store})
	attach(t, h, "moves", "10.32.0.1/12")
	stop()
	start(t, hostnet.Config{Bridge: "new", Store: store, Attached: []hostnet.Attachment{{Port: "moves"}}})
	require.False(t, exists("old"))
	eventually(t, "the port moves", func() bool { return ip(t, nil, "link show master new type veth") != "" })
}

func TestRepair(t *testing.T) {
	h, _ := start(t, hostnet.Config{})
	require.NoError(t, h.Expose(hostnet.Exposure{Addresses: prefixes("10.32.0.9/12")}))
	listen(t, attach(t, h, "repaired", "10.32.0.1/12"), ":80")
	for _, damage := range []string{
		"link set repaired nomaster", "link set repaired down", "addr flush dev weave", "link del weave",
	} {
		before := h.Status().Repairs
		ip(t, nil, damage)
		eventually(t, damage, func() bool { return h.Status().Repairs > before && connects(nil, "10.32.0.1:80") })
	}
	ip(t, nil, "link del weave")
	attach(t, h, "waits", "10.32.0.2/12")
}

func TestContainerAddresses(t *testing.T) {
	h, _ := start(t, hostnet.Config{})
	ns := attach(t, h, "adds", "10.32.0.1/12")
	attach(t, h, "keeps", "10.32.0.2/12")
	expect := func(want ...string) {
		t.Helper()
		got, err := h.ContainerAddresses()
		require.NoError(t, err)
		require.Equal(t, map[string][]netip.Prefix{"adds": prefixes(want...), "keeps": prefixes("10.32.0.2/12")}, got)
	}
	expect("10.32.0.1/12")
	ip(t, ns, "addr add 10.32.0.3/12 dev ethwe", "addr add 10.32.0.4/32 dev lo")
	expect("10.32.0.1/12", "10.32.0.3/12")
	ip(t, ns, "addr del 10.32.0.3/12 dev ethwe")
	expect("10.32.0.1/12")
}

func TestUnderlayInsideTheRange(t *testing.T) {
	h, _ := start(t, hostnet.Config{})
	router := addNetwork(t, "uplink", "10.40.0.2/8", "10.40.0.1/8")
	ip(t, router, "addr add 10.40.1.2/32 dev lo")
	ip(t, nil, "route add default via 10.40.0.1")
	listen(t, router, ":6783")
	e := hostnet.Exposure{Addresses: prefixes("10.32.0.9/12")}
	require.NoError(t, h.Expose(e))
	eventually(t, "the gateway stays reachable", func() bool { return connects(nil, "10.40.0.1:6783") })
	require.False(t, connects(nil, "10.40.1.2:6783"))

	e.Underlay = []netip.Addr{netip.MustParseAddr("10.40.1.2"), netip.MustParseAddr("192.0.2.1")}
	require.NoError(t, h.Expose(e))
	eventually(t, "the peer is reachable", func() bool { return connects(nil, "10.40.1.2:6783") })
	require.NotContains(t, ip(t, nil, "route"), "192.0.2.1", "addresses outside the range need no route")

	ip(t, nil, "route del 10.40.1.2")
	h.Wake()
	eventually(t, "the route is restored", func() bool { return connects(nil, "10.40.1.2:6783") })
	require.NoError(t, h.Expose(hostnet.Exposure{}))
	require.Empty(t, ip(t, nil, "route show proto 83"))
}

func TestDockerBridgeIsIsolated(t *testing.T) {
	for _, allow := range []bool{false, true} {
		t.Run(fmt.Sprint("allow=", allow), func(t *testing.T) {
			h, _ := start(t, hostnet.Config{AllowDockerBridge: allow})
			require.NoError(t, os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0))
			require.NoError(t, h.Expose(hostnet.Exposure{Addresses: prefixes("10.32.0.9/12"), Masquerade: true}))
			attached := attach(t, h, "attached", "10.32.0.1/12")
			ip(t, attached, "route add default via 10.32.0.9")
			docker := addNetwork(t, "docker0", "172.17.0.1/16", "172.17.0.2/16") // Docker starts later
			ip(t, nil, "addr add fd00::1/64 dev docker0 nodad")
			ip(t, docker, "addr add fd00::2/64 dev eth0 nodad")
			for _, ns := range []*lab.Namespace{attached, docker} {
				listen(t, ns, ":80")
			}
			listen(t, nil, ":6783")
			listen(t, nil, ":53")
			check := func() {
				t.Helper()
				for _, open := range []string{"172.17.0.1:53", "[fd00::1]:53"} {
					eventually(t, open, func() bool { return connects(docker, open) })
				}
				eventually(t, "the overlay reaches Docker's containers", func() bool { return connects(attached, "172.17.0.2:80") })
				for _, guarded := range []string{"10.32.0.1:80", "172.17.0.1:6783", "10.32.0.9:6783", "[fd00::1]:6783"} {
					eventually(t, guarded, func() bool { return connects(docker, guarded) == allow })
				}
			}
			check()
			if allow {
				return
			}
			require.Zero(t, h.Status().Firewall.Repairs)
			conn, err := nftables.New()
			require.NoError(t, err)
			conn.FlushRuleset()
			require.NoError(t, conn.Flush())
			eventually(t, "the rules are restored", func() bool { return h.Status().Firewall.Repairs > 0 })
			require.False(t, connects(docker, "10.32.0.1:80"))
		})
	}
}

func TestNamespaceErrorsNameTheCause(t *testing.T) {
	h, _ := start(t, hostnet.Config{})
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "unmounted"), nil, 0o444))
	require.NoError(t, syscall.Mkfifo(filepath.Join(dir, "fifo"), 0o600))
	for netns, want := range map[string]string{
		filepath.Join(dir, "unmounted"): "mount namespace",
		filepath.Join(dir, "fifo"):      "not a network namespace",
		"/proc/self/ns/uts":             "not a network namespace",
		"4194305":                       "PID namespaces",
	} {
		_, err := h.Attach(t.Context(), hostnet.Attachment{Port: "fails", NetNS: netns})
		require.ErrorIs(t, err, hostnet.ErrNoNetNS)
		require.ErrorContains(t, err, want)
	}
}

func TestFullBridge(t *testing.T) {
	labtest.Require(t)
	// The bridge lives in a namespace of its own, because the kernel destroys a namespace much faster
	// than it deletes a thousand devices one by one.
	host, container := newNetNS(t), newNetNS(t)
	commands := []string{"link add full type bridge"}
	for i := range 512 {
		commands = append(commands, fmt.Sprintf("link add p%d master full type veth peer name q%[1]d", i), fmt.Sprintf("link set q%d master full", i))
	}
	ip(t, host, commands[:1+1023]...)
	err := host.Do(func() error {
		_, err := device.Attach(t.Context(), device.Attachment{Bridge: "full", HostName: "extra", NetNS: container.Path()})
		return err
	})
	require.ErrorContains(t, err, "at most 1023 ports; mode fastdp")
}
