package e2e

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/daemon"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// bridgeState describes the settings of another program's bridge, which a daemon must not change.
func (h *host) bridgeState(name string) (state string) {
	at(h.t, h, name, func(l netlink.Link) error {
		a := l.Attrs()
		state = fmt.Sprintf("MTU %d, MAC %s, %v, alias %q", a.MTU, a.HardwareAddr, a.Flags&net.FlagUp, a.Alias)
		for _, key := range []string{"ipv6/conf/%s/accept_ra", "ipv4/neigh/%s/base_reachable_time"} {
			value, _ := os.ReadFile(filepath.Join("/proc/sys/net", fmt.Sprintf(key, name)))
			state += ", " + string(value)
		}
		return nil
	})
	return state
}

// addUplink adds a bridge with the host's network card and its address.
func (h *host) addUplink(bridge string, mtu int) {
	require.NoError(h.t, h.Do(func() error {
		card := netlink.NewVeth(netlink.LinkAttrs{Name: "card", MTU: mtu, TxQLen: -1})
		card.PeerName = "wire"
		require.NoError(h.t, netlink.LinkAdd(card))
		require.NoError(h.t, netlink.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: bridge, TxQLen: -1}}))
		_, err := device.Configure(device.Settings{Name: "wire"})
		require.NoError(h.t, err)
		return err
	}))
	at(h.t, h, bridge, func(br netlink.Link) error {
		card, err := netlink.LinkByName("card")
		require.NoError(h.t, err)
		require.NoError(h.t, netlink.LinkSetMaster(card, br))
		require.NoError(h.t, netlink.LinkSetUp(card))
		require.NoError(h.t, netlink.LinkSetUp(br))
		_, err = device.AddAddress(bridge, netip.MustParsePrefix("192.0.2.10/24"))
		return err
	})
}

// TestBridgeOfHost checks that another program's bridge with the host's uplink keeps its settings while a daemon uses it, and
// afterwards.
func TestBridgeOfHost(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	for name, tt := range map[string]struct {
		mtu   int
		flags []string
	}{
		"TAP":           {1500, nil},
		"packet socket": {1500, []string{"--no-tap"}},
		"exposed":       {1500, []string{"--expose"}},
		"jumbo frames":  {9000, []string{"--mtu", "1300"}},
		"small frames":  {1280, []string{"--mtu", "1400"}},
	} {
		t.Run(name, func(t *testing.T) {
			h := newServer(t)
			h.addUplink("br0", tt.mtu)
			before, addrs := h.bridgeState("br0"), addresses(t, h, "br0")
			devices := h.devices()
			c := h.container("c1")
			for _, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM} {
				daemon := h.start(append(tt.flags, "--mode", "bridge", "--weave-bridge", "br0")...)
				att := h.attach(api.AttachRequest{NetNS: c.Path(), ID: "c1"})
				require.Equal(t, before, h.bridgeState("br0"))
				require.Equal(t, tt.mtu, h.report().Bridge.MTU)
				waitFor(t, func() bool { return slices.Contains(tt.flags, "--expose") == (len(h.report().Bridge.Addresses) > 0) })
				at(t, h, att.Port, netlink.LinkSetNoMaster)
				waitFor(t, func() bool { return h.bridgeOf(att.Port) == "br0" })
				require.Equal(t, before, h.bridgeState("br0"))
				if signal == syscall.SIGTERM {
					require.NoError(t, h.client().Detach(t.Context(), api.DetachRequest{ID: "c1"}))
				}
				end(t, daemon, signal)
				require.Equal(t, before, h.bridgeState("br0"))
			}
			if !slices.Contains(tt.flags, "--expose") { // the address needs them
				require.Equal(t, devices, h.devices())
			}
			require.NoError(t, h.Do(func() error {
				return daemon.Reset(daemon.Config{Bridge: "br0", DBPrefix: filepath.Join(h.dir, "db-")})
			}))
			require.Equal(t, devices, h.devices())
			require.Equal(t, before, h.bridgeState("br0"))
			require.Equal(t, addrs, addresses(t, h, "br0"))
		})
	}
}

// TestNameTaken checks that a daemon does not start if another program's device has a name that it needs. It replaces devices of
// Weave Net, if they match in all properties.
func TestNameTaken(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	labtest.RequireTAP(t)
	veth := func(name, peer string) func() error {
		return func() error {
			pair := netlink.NewVeth(netlink.LinkAttrs{Name: name, TxQLen: -1})
			pair.PeerName = peer
			return netlink.LinkAdd(pair)
		}
	}
	bridge := func(name string) func() error {
		return func() error {
			return netlink.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: name, TxQLen: -1}})
		}
	}
	tap := func() error {
		return netlink.LinkAdd(&netlink.Tuntap{
			LinkAttrs: netlink.LinkAttrs{Name: "vethwe-tap"}, Mode: netlink.TUNTAP_MODE_TAP, Flags: netlink.TUNTAP_MULTI_QUEUE_DEFAULTS, Queues: 1,
		})
	}
	for name, tt := range map[string]struct {
		make  func() error
		taken string // name of the device; "" if it is no obstacle
	}{
		"TAP of another program":      {tap, "vethwe-tap"},
		"veth with the name of a TAP": {veth("vethwe-tap", "other"), "vethwe-tap"},
		"half a pair":                 {veth("vethwe-bridge", "other"), "vethwe-bridge"},
		"the other half":              {veth("vethwe-pcap", "other"), "vethwe-pcap"},
		"bridge with that name":       {bridge("vethwe-bridge"), "vethwe-bridge"},
		"pair of Weave Net":           {veth("vethwe-bridge", "vethwe-pcap"), ""},
		"fast pair of Weave Net":      {veth("vethwe-datapath", "vethwe-bridge"), ""},
		"similar name":                {bridge("vethwe-tap2"), ""},
	} {
		t.Run(name, func(t *testing.T) {
			h := newServer(t)
			require.NoError(t, h.Do(tt.make))
			if tt.taken != "" {
				h.fails("the network device "+tt.taken+" was made by another program", "--mode", "bridge")
				return
			}
			d := h.start("--mode", "bridge")
			h.attach(api.AttachRequest{NetNS: h.container("c1").Path()})
			require.False(t, slices.ContainsFunc(h.devices(), func(name string) bool { return name == "vethwe-bridge" }))
			end(t, d, syscall.SIGTERM)
		})
	}
}

// second returns the same host for a second daemon with separate files and a separate socket.
func (h *host) second() *host {
	dir := labtest.TempDir(h.t)
	return &host{Host: h.Host, t: h.t, dir: dir, args: []string{
		"launch", "--host", h.args[2], "--no-dns", "--log-level", "error", "--ipalloc-init", "consensus=1",
		"--http-addr", filepath.Join(dir, "sock"), "--db-prefix", filepath.Join(dir, "db-"),
	}}
}

// TestSecondDaemon checks that two daemons work on one host, or that the second does not start, with a clear error. The first
// must not be affected.
func TestSecondDaemon(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	l := labtest.New(t)
	first, far := addHost(t, l, "10.0.0.1"), addHost(t, l, "10.0.0.2")
	_, err := l.Link(first.Host, far.Host, lab.LinkConfig{A: netip.MustParsePrefix("10.0.0.1/24"), B: netip.MustParsePrefix("10.0.0.2/24")})
	require.NoError(t, err)
	seed := []string{"--mode", "bridge", "--ipalloc-init", "consensus=2"}
	first.start(append(seed, "--name", "0a:00:00:00:00:01")...)
	far.start(append(seed, "--name", "0a:00:00:00:00:02", "10.0.0.1")...)
	c, d := first.container("c"), far.container("d")
	first.attach(api.AttachRequest{NetNS: c.Path(), ID: "c"})
	remote := far.attach(api.AttachRequest{NetNS: d.Path(), ID: "d"}).Addresses[0].Addr()
	before := first.configured("weave")
	unharmed := func() {
		t.Helper()
		requireReach(t, c, d, remote)
		require.Equal(t, before, first.configured("weave"))
		require.Zero(t, first.report().Bridge.Repairs)
	}
	second := first.second()
	own := []string{"--mode", "bridge", "--port", "7783", "--weave-bridge", "weave2", "--ipalloc-range", "10.200.0.0/16"}
	for says, flags := range map[string][]string{
		"bridge weave: the name is in use by another daemon": {"--port", "7783"},
		"TCP port 6783 for peers":                            {"--weave-bridge", "weave2"},
		"another daemon is running with the same":            append(own, "--db-prefix", filepath.Join(first.dir, "db-")),
	} {
		command := second.command(flags...)
		stderr, err := command.CombinedOutput()
		require.Error(t, err)
		require.Contains(t, string(stderr), says)
		unharmed()
	}
	for _, flag := range []string{"--no-tap=false", "--no-tap"} {
		running := second.start(append(own, "--expose", flag)...)
		waitFor(t, func() bool { return len(second.report().Bridge.Addresses) == 1 })
		e := first.container("e" + flag)
		got := second.attach(api.AttachRequest{NetNS: e.Path(), ID: "c"}) // the same ID as at the first
		requireReach(t, e, first.Namespace, second.report().Bridge.Addresses[0].Addr())
		requireReach(t, first.Namespace, e, got.Addresses[0].Addr())
		both := second.attach(api.AttachRequest{NetNS: c.Path(), ID: "both", Interface: "eth1"})
		requireReach(t, first.Namespace, c, both.Addresses[0].Addr())
		for _, id := range []string{"both", "c"} {
			require.NoError(t, second.client().Detach(t.Context(), api.DetachRequest{ID: id}))
		}
		unharmed()
		end(t, running, syscall.SIGKILL)
		require.NoError(t, first.Do(func() error {
			return daemon.Reset(daemon.Config{Bridge: "weave2", Port: 7783, DBPrefix: filepath.Join(second.dir, "db-")})
		}))
		unharmed()
	}
}
