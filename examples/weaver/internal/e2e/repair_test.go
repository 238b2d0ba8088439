package e2e

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// configured lists the daemon's configuration of the host: devices with their settings, addresses, routes, sysctls and firewall
// rules.
func (h *host) configured(bridge string) (list []string) {
	h.t.Helper()
	require.NoError(h.t, h.Do(func() error {
		links, err := device.Links()
		require.NoError(h.t, err)
		names := map[int]string{}
		for _, l := range links {
			names[l.Index] = l.Name
		}
		for _, l := range links {
			if owner, _ := l.Made(); owner != bridge {
				continue
			}
			mac := ""
			if l.Name == bridge {
				mac = l.MAC.String()
			}
			list = append(list, fmt.Sprintf("%s %s mtu %d up %v %s port of %q", l.Name, l.Kind, l.MTU, l.Up, mac, names[l.Master]))
		}
		link, err := netlink.LinkByName(bridge)
		if err != nil {
			return nil // it has been removed
		}
		addrs, err := device.Addresses(bridge)
		require.NoError(h.t, err)
		routes, err := netlink.RouteList(link, netlink.FAMILY_V4)
		require.NoError(h.t, err)
		for _, r := range routes {
			list = append(list, fmt.Sprint("route to ", r.Dst))
		}
		reachable, err := os.ReadFile(filepath.Join("/proc/sys/net/ipv4/neigh", bridge, "base_reachable_time"))
		list = append(list, fmt.Sprint(addrs), "reachable "+strings.TrimSpace(string(reachable)))
		return err
	}))
	rules := h.rules()
	for _, chain := range []string{"filter FORWARD", "overweave-" + bridge + " postrouting"} {
		list = append(list, fmt.Sprintf("%d rules in %s", rules[chain], chain))
	}
	slices.Sort(list)
	return list
}

// harm is a change of the host's configuration that the daemon must repair.
type harm func(link func(name string) netlink.Link) error

// Changes of a single device.
func toDevice(name string, do func(netlink.Link) error) harm {
	return func(link func(string) netlink.Link) error { return do(link(name)) }
}

func setMTU(mtu int) func(netlink.Link) error {
	return func(l netlink.Link) error { return netlink.LinkSetMTU(l, mtu) }
}

func rename(to string) func(netlink.Link) error {
	return func(l netlink.Link) error {
		_ = netlink.LinkSetDown(l)
		return netlink.LinkSetName(l, to)
	}
}

// into moves a device to another network namespace.
func into(ns *lab.Namespace) func(netlink.Link) error {
	return func(l netlink.Link) error {
		f, err := os.Open(ns.Path())
		if err != nil {
			return err
		}
		defer f.Close()
		return netlink.LinkSetNsFd(l, int(f.Fd()))
	}
}

// moveTo moves a device to another bridge.
func moveTo(bridge string) func(netlink.Link) error {
	return func(l netlink.Link) error {
		if _, err := device.EnsureBridge(device.Bridge{Name: bridge}); err != nil {
			return err
		}
		other, err := netlink.LinkByName(bridge)
		if err != nil {
			return err
		}
		return netlink.LinkSetMaster(l, other)
	}
}

func removeAddresses(l netlink.Link) error {
	list, err := netlink.AddrList(l, netlink.FAMILY_V4)
	for _, a := range list {
		err = netlink.AddrDel(l, &a)
	}
	return err
}

// moveAddresses moves the addresses to the loopback device.
func moveAddresses(link func(string) netlink.Link) error {
	list, err := netlink.AddrList(link("weave"), netlink.FAMILY_V4)
	if err != nil {
		return err
	}
	for _, a := range list {
		if err := netlink.AddrDel(link("weave"), &a); err != nil {
			return err
		}
		if err := netlink.AddrAdd(link("lo"), &netlink.Addr{IPNet: a.IPNet}); err != nil {
			return err
		}
		defer func() { _ = netlink.AddrDel(link("lo"), &netlink.Addr{IPNet: a.IPNet}) }()
	}
	return nil
}

// replaceBridge renames the bridge while the daemon looks for it, so that the daemon makes another one.
func replaceBridge(link func(string) netlink.Link) error {
	bridge := link("weave")
	if err := rename("br7")(bridge); err != nil {
		return err
	}
	_, err := device.EnsureBridge(device.Bridge{Name: "weave", MAC: bridge.Attrs().HardwareAddr, MTU: bridge.Attrs().MTU, Owner: "weave"})
	if errors.Is(err, syscall.EEXIST) { // the daemon was faster
		return nil
	}
	return err
}

// unnoticed are changes without a notification from the kernel: a route, a sysctl and the firewall.
func unnoticed(link func(string) netlink.Link) error {
	routes, err := netlink.RouteList(link("weave"), netlink.FAMILY_V4)
	for _, r := range routes {
		err = netlink.RouteDel(&r)
	}
	if err != nil {
		return err
	}
	conn, err := nftables.New()
	if err != nil {
		return err
	}
	conn.FlushRuleset()
	dropForwarded(conn)
	if err := conn.Flush(); err != nil {
		return err
	}
	return os.WriteFile("/proc/sys/net/ipv4/neigh/weave/base_reachable_time", []byte("30"), 0)
}

// bridgeHarms are changes for all modes with a bridge. port is the port of a container.
func bridgeHarms(port string) map[string]harm {
	return map[string]harm{
		"bridge removed":                 toDevice("weave", netlink.LinkDel),
		"bridge down":                    toDevice("weave", netlink.LinkSetDown),
		"bridge with another MTU":        toDevice("weave", setMTU(1000)),
		"bridge with another name":       toDevice("weave", rename("br7")),
		"bridge replaced":                replaceBridge,
		"bridge with another MAC":        toDevice("weave", func(l netlink.Link) error { return netlink.LinkSetHardwareAddr(l, []byte{2, 1, 2, 3, 4, 5}) }),
		"addresses removed":              toDevice("weave", removeAddresses),
		"addresses moved":                moveAddresses,
		"port down":                      toDevice(port, netlink.LinkSetDown),
		"port taken out":                 toDevice(port, netlink.LinkSetNoMaster),
		"port at another bridge":         toDevice(port, moveTo("br8")),
		"port with another name":         toDevice(port, rename("veth7")),
		"port with another MTU":          toDevice(port, setMTU(900)),
		"changes without a notification": unnoticed,
	}
}

// portHarms are changes of the device that connects the switch to the bridge.
func portHarms(name string) map[string]harm {
	return map[string]harm{
		name + " removed":           toDevice(name, netlink.LinkDel),
		name + " down":              toDevice(name, netlink.LinkSetDown),
		name + " at another bridge": toDevice(name, moveTo("br8")),
		name + " with another name": toDevice(name, rename("tap7")),
		name + " with another MTU":  toDevice(name, setMTU(900)),
	}
}

// harmsOf returns changes of the devices that connect the switch in bridge mode, with or without a TAP device.
func harmsOf(tap bool) map[string]harm {
	if tap {
		harms := portHarms("vethwe-tap")
		harms["TAP taken out"] = toDevice("vethwe-tap", netlink.LinkSetNoMaster)
		return harms
	}
	harms := portHarms("vethwe-pcap")
	maps.Copy(harms, portHarms("vethwe-bridge"))
	return harms
}

// TestRepair makes one change after another. The daemon must repair each soon, and the network must work.
func TestRepair(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	for _, tap := range []bool{true, false} {
		flag := fmt.Sprintf("--no-tap=%v", !tap)
		t.Run(flag, func(t *testing.T) {
			if tap {
				labtest.RequireTAP(t)
			}
			requireRepairs(t, []string{"--mode", "bridge", flag}, harmsOf(tap))
		})
	}
}

// TestKernelRepair is TestRepair with a datapath in the kernel.
func TestKernelRepair(t *testing.T) {
	if !labtest.RequireKernel(t, lab.OpenVSwitch, lab.NFTables) {
		return
	}
	for mode, bridge := range map[string]string{"bridged_fastdp": "datapath", "fastdp": "weave"} {
		t.Run(mode, func(t *testing.T) {
			harms := map[string]harm{
				"datapath down":             toDevice(bridge, netlink.LinkSetDown),
				"datapath with another MTU": toDevice(bridge, setMTU(1300)),
				"TAP removed":               toDevice("vethwe-tap", netlink.LinkDel),
				"addresses removed":         toDevice("weave", removeAddresses),
			}
			if mode == "bridged_fastdp" {
				harms["bridge removed"] = toDevice("weave", netlink.LinkDel)
				harms["pair removed"] = toDevice("vethwe-datapath", netlink.LinkDel)
			}
			requireRepairs(t, []string{"--mode", mode}, harms)
		})
	}
}

func requireRepairs(t *testing.T, flags []string, harms map[string]harm) {
	l := labtest.New(t)
	a, b := addHost(t, l, "10.0.0.1"), addHost(t, l, "10.0.0.2")
	_, err := l.Link(a.Host, b.Host, lab.LinkConfig{A: netip.MustParsePrefix("10.0.0.1/24"), B: netip.MustParsePrefix("10.0.0.2/24")})
	require.NoError(t, err)
	a.nft(dropForwarded)
	daemon := a.start(append(flags, "--name", "0a:00:00:00:00:01", "--expose", "--ipalloc-init", "consensus=2", "10.0.0.2")...)
	b.start(append(flags, "--name", "0a:00:00:00:00:02", "--ipalloc-init", "consensus=2")...)
	near, far := a.container("near"), b.container("far")
	att := a.attach(api.AttachRequest{NetNS: near.Path(), ID: "near"})
	remote := b.attach(api.AttachRequest{NetNS: far.Path(), ID: "far"}).Addresses[0].Addr()
	waitFor(t, func() bool { return len(a.report().Bridge.Firewall.Exposed) == 1 })
	before := a.configured("weave")

	if a.report().Bridge.Mode == "bridge" {
		maps.Copy(harms, bridgeHarms(att.Port))
	}
	for name, do := range harms {
		t.Log(name)
		repairs := a.report().Bridge.Repairs + a.report().Bridge.Firewall.Repairs
		require.NoError(t, a.Do(func() error {
			return do(func(name string) netlink.Link {
				link, err := netlink.LinkByName(name)
				require.NoError(t, err)
				return link
			})
		}), name)
		waitFor(t, func() bool {
			st := a.report().Bridge
			return st.Repairs+st.Firewall.Repairs > repairs && len(st.Faults) == 0 && slices.Equal(before, a.configured("weave"))
		})
		requireReach(t, near, far, remote)
		requireReach(t, near, a.Namespace, a.report().Bridge.Addresses[0].Addr())
	}
	end(t, daemon, syscall.SIGTERM)
}
