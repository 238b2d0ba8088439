package guest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
	"github.com/overweave/overweave/fastdp/internal/host/gate/nftchecks"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/prereq"
	"github.com/overweave/overweave/internal/kernel/repair"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// Gateways keeps the shared gateways of one bridge in the kernel. It is safe for concurrent use.
//
// An IPv4 gateway is a local route, and not the address of a device. The kernel answers ARP requests
// for it on every interface and lets sockets bind it, but never chooses it as a source address. An
// IPv6 gateway is a deprecated address of the host's interface in its network.
//
// Two bridge tables keep the gateways' ARP and neighbour discovery packets off the uplinks, and give
// all gateways of a network the MAC address [netmac.Gateway]; see translate_linux.go.
type Gateways struct {
	bridge      string
	unsupported error
	changed     func()

	mu          sync.Mutex
	confinement *nft.Owner
	translation *nft.Owner
	wanted      []Gateway // sorted
	loaded      bool      // Set has been called; until then, the gateways of the previous run stay
	err         error     // of the last attempt to configure the devices

	// hostMACs has an entry for each network in wanted, which is nil while the host's interface is missing.
	hostMACs map[netip.Prefix]net.HardwareAddr
}

// KeepGateways adds the tasks of a Gateways to a loop that is not running yet. filtered says
// whether the bridge's frames pass nftables.
func KeepGateways(loop *repair.Loop, bridge string, filtered bool) *Gateways {
	g := &Gateways{bridge: bridge, changed: loop.Poke}
	if !filtered {
		g.unsupported = fmt.Errorf("shared gateways need nftables on the bridge: %w", errors.ErrUnsupported)
		g.unsupported = prereq.Explain(g.unsupported, prereq.SharedGateways)
	} else if err := checkARPIgnore("all", "default", bridge); err != nil {
		g.unsupported = fmt.Errorf("%w: %w", err, errors.ErrUnsupported)
	}

	keep := func(table string, describe func(*nft.Batch)) *nft.Owner {
		return nft.Keep(loop, nft.Spec{Family: nftables.TableFamilyBridge, Name: table, Lock: &g.mu, Describe: describe})
	}
	g.confinement = keep(confinementTable(bridge), g.describeConfinement)
	g.translation = keep(netmac.GatewayTable(bridge), g.describeTranslation)
	loop.Add("shared gateways", g.repair)
	return g
}

// checkARPIgnore returns an error if the kernel answers ARP requests only for the addresses of devices.
func checkARPIgnore(devices ...string) error {
	for _, name := range devices {
		if value := device.Sysctl("ipv4/conf/" + name + "/arp_ignore"); value != "" && value != "0" {
			return fmt.Errorf("shared gateways need the sysctl net.ipv4.conf.%s.arp_ignore=0", name)
		}
	}
	return nil
}

// Set replaces the gateways, including the gateways of a previous run. If the host cannot have any,
// the error wraps [errors.ErrUnsupported]. After other errors, the loop retries.
func (g *Gateways) Set(list []Gateway) error {
	if g.unsupported != nil {
		list = nil
	}
	list = slices.SortedFunc(slices.Values(list), func(a, b Gateway) int { return a.Addr.Compare(b.Addr) })
	list = slices.Compact(list)

	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.loaded || !slices.Equal(list, g.wanted) || g.interfaceAppeared() {
		g.loaded = true
		g.wanted = list
		g.hostMACs = g.readHostMACs()

		// The rules come first, so that the host never answers the guests of other hosts.
		_ = g.confinement.Apply() // see Err below
		_ = g.translation.Apply()
		_, g.err = configure(g.bridge, g.wanted)
		g.changed()
	}

	if g.unsupported != nil {
		return g.unsupported
	}
	return errors.Join(g.confinement.Err(), g.translation.Err(), g.err)
}

// Named returns the gateways in named networks, each with the prefix length of its subnet. An
// IPv6 gateway gets the length of the smallest subnet.
func (g *Gateways) Named() (list []netip.Prefix) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, gateway := range g.wanted {
		switch {
		case !gateway.Network.IsValid():
		case gateway.Addr.Is4():
			list = append(list, netip.PrefixFrom(gateway.Addr, gateway.Network.Bits()))
		default:
			list = append(list, netip.PrefixFrom(gateway.Addr, 64))
		}
	}
	return list
}

func (g *Gateways) readHostMACs() map[netip.Prefix]net.HardwareAddr {
	macs := map[netip.Prefix]net.HardwareAddr{}
	for _, gateway := range g.wanted {
		link, _ := device.Lookup(hostInterface(g.bridge, gateway.Network)) // repair notices when it is back
		macs[gateway.Network] = link.MAC
	}
	return macs
}

// interfaceAppeared reports whether a missing interface of the host exists now. After a reboot, the
// request that creates the interface must not have to wait for the loop.
func (g *Gateways) interfaceAppeared() bool {
	for network, mac := range g.hostMACs {
		if mac != nil {
			continue
		}
		if exists, _ := device.Exists(hostInterface(g.bridge, network)); exists { // repair retries
			return true
		}
	}
	return false
}

// hostInterface returns the name of the device that has the host's own addresses in a network.
func hostInterface(bridge string, network netip.Prefix) string {
	if !network.IsValid() {
		return bridge
	}
	_, iface := netmac.HostNames(network)
	return iface
}

// configure sets the routes, addresses and FDB entries of the gateways. The FDB entries matter only
// while the tables are missing: the bridge then discards the frames for a gateway instead of flooding
// them, until the guests have asked for its MAC address again.
func configure(bridge string, gateways []Gateway) (device.Changes, error) {
	var v4 []netip.Addr
	v6 := map[netip.Addr]string{}
	macs := map[netip.Prefix]net.HardwareAddr{}
	for _, gateway := range gateways {
		macs[gateway.Network] = netmac.Gateway(gateway.Network)
		if gateway.Addr.Is4() {
			v4 = append(v4, gateway.Addr)
		} else {
			v6[gateway.Addr] = hostInterface(bridge, gateway.Network)
		}
	}

	entries, errEntries := device.SetGatewayMACs(bridge, slices.Collect(maps.Values(macs)))
	routes, errRoutes := device.SetLocalRoutes(bridge, v4)
	addrs, errAddrs := device.SetSharedAddresses(bridge, v6)
	return slices.Concat(entries, routes, addrs), errors.Join(errEntries, errRoutes, errAddrs)
}

func (g *Gateways) repair(context.Context) (done []string, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.wanted) == 0 && g.err == nil {
		return nil, nil
	}

	if macs := g.readHostMACs(); !maps.EqualFunc(macs, g.hostMACs, slices.Equal) {
		g.hostMACs = macs
		_ = g.translation.Apply() // the table's task retries, and reports the error
	}
	done, g.err = configure(g.bridge, g.wanted)

	devices := []string{"all"}
	for _, gateway := range g.wanted {
		if gateway.Addr.Is4() {
			devices = append(devices, hostInterface(g.bridge, gateway.Network))
		}
	}
	return done, errors.Join(g.err, checkARPIgnore(devices...))
}

// confinementTable returns the name of the table that keeps the gateways' ARP packets on this host.
func confinementTable(bridge string) string { return "overweave-gateways-" + bridge }

// describeConfinement drops the gateways' ARP packets in both directions, so that a host whose rules have
// been flushed neither misleads the guests of other hosts nor gets responses for its own guests.
func (g *Gateways) describeConfinement(b *nft.Batch) {
	if len(g.wanted) == 0 {
		return
	}
	const set, priority = "gateways", -200
	b.Set(nftables.Set{Name: set, KeyType: nftables.TypeIPAddr})
	for _, gateway := range g.wanted {
		if gateway.Addr.Is4() {
			b.Add(set, nftables.SetElement{Key: gateway.Addr.AsSlice()})
		}
	}
	sender, target := nft.Network(arpSenderAt, 4), nft.Network(arpTargetAt, 4)
	confine := func(base string, hook *nftables.ChainHook, port nft.Field) {
		b.BaseChain(base, nftables.ChainTypeFilter, hook, priority)
		rule := nftchecks.Branch(b, base, base+"-arp", unix.ETH_P_ARP)
		for _, prefix := range checks.UplinkPrefixes {
			uplink := port.Is([]byte(prefix)...)
			rule(uplink, nft.In(set, sender), nft.Drop())
			rule(uplink, nft.In(set, target), nft.Drop())
		}
	}
	confine("prerouting", nftables.ChainHookPrerouting, nft.InputName)
	confine("postrouting", nftables.ChainHookPostrouting, nft.OutputName)
}

// RemoveGateways removes the gateways of a bridge. It succeeds if there are none.
func RemoveGateways(bridge string) error {
	_, errDevices := configure(bridge, nil)
	_, errConfinement := nft.NewTable(nftables.TableFamilyBridge, confinementTable(bridge), 0).Remove()
	_, errTranslation := nft.NewTable(nftables.TableFamilyBridge, netmac.GatewayTable(bridge), 0).Remove()
	return errors.Join(errDevices, errConfinement, errTranslation)
}
