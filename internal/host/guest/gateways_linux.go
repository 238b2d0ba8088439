package guest

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/host/device"
	"github.com/overweave/overweave/internal/host/gate/checks"
	"github.com/overweave/overweave/internal/host/gate/nftchecks"
	"github.com/overweave/overweave/internal/host/nft"
	"github.com/overweave/overweave/internal/host/prereq"
	"github.com/overweave/overweave/internal/host/repair"
)

// Gateways keeps the shared gateways of one bridge in the kernel. It is safe for concurrent use.
//
// A gateway is a local route, and not the address of a device. The kernel answers ARP requests for
// it on every interface and lets sockets bind it, but never chooses it as a source address, and no
// program finds it among the host's addresses. A bridge table keeps its ARP packets off the uplinks.
type Gateways struct {
	bridge      string
	unsupported error
	changed     func()

	mu     sync.Mutex
	table  *nft.Owner
	wanted []Gateway // sorted
	loaded bool      // Set has been called; until then, the gateways of the previous run stay
	err    error     // of the last attempt to set the routes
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
	g.table = nft.Keep(loop, nft.Spec{Family: nftables.TableFamilyBridge, Name: tableName(bridge), Lock: &g.mu, Describe: g.describe})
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
	for _, gateway := range list {
		if !gateway.Addr.Is4() {
			return fmt.Errorf("shared gateway %s: not an IPv4 address", gateway.Addr)
		}
	}
	if g.unsupported != nil {
		list = nil
	}
	list = slices.SortedFunc(slices.Values(list), func(a, b Gateway) int { return a.Addr.Compare(b.Addr) })
	list = slices.Compact(list)
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.loaded || !slices.Equal(list, g.wanted) {
		g.loaded = true
		g.wanted = list
		_ = g.table.Apply() // see g.table.Err
		_, g.err = g.setRoutes()
		g.changed()
	}
	if g.unsupported != nil {
		return g.unsupported
	}
	return errors.Join(g.table.Err(), g.err)
}

// Named returns the gateways in named networks, each with the prefix length of its subnet.
func (g *Gateways) Named() (list []netip.Prefix) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, gateway := range g.wanted {
		if gateway.Network.IsValid() {
			list = append(list, netip.PrefixFrom(gateway.Addr, gateway.Network.Bits()))
		}
	}
	return list
}

func (g *Gateways) setRoutes() (device.Changes, error) {
	var addrs []netip.Addr
	for _, gateway := range g.wanted {
		addrs = append(addrs, gateway.Addr)
	}
	return device.SetLocalRoutes(g.bridge, addrs)
}

func (g *Gateways) repair(context.Context) (done []string, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.wanted) == 0 && g.err == nil {
		return nil, nil
	}
	done, g.err = g.setRoutes()
	devices := []string{"all"}
	for _, gateway := range g.wanted {
		devices = append(devices, hostInterface(g.bridge, gateway.Network))
	}
	return done, errors.Join(g.err, checkARPIgnore(devices...))
}

func tableName(bridge string) string { return "overweave-gateways-" + bridge }

// describe drops the gateways' ARP packets in both directions, so that a host whose rules have been
// flushed neither misleads the guests of other hosts nor gets responses for its own guests.
func (g *Gateways) describe(b *nft.Batch) {
	if len(g.wanted) == 0 {
		return
	}
	const set, priority = "gateways", -200
	b.Set(nftables.Set{Name: set, KeyType: nftables.TypeIPAddr})
	for _, gateway := range g.wanted {
		b.Add(set, nftables.SetElement{Key: gateway.Addr.AsSlice()})
	}
	sender, target := nft.Network(14, 4), nft.Network(24, 4)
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
	_, errRoutes := device.SetLocalRoutes(bridge, nil)
	_, errTable := nft.NewTable(nftables.TableFamilyBridge, tableName(bridge), 0).Remove()
	return errors.Join(errRoutes, errTable)
}
