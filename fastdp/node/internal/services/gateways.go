package services

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/overweave/overweave/fastdp/internal/host/guest"
	"github.com/overweave/overweave/fastdp/node/internal/gateway6"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
)

// HostAddrs provides the host's own addresses in the default network.
type HostAddrs interface {
	// Addresses returns the configured addresses.
	Addresses() []netip.Prefix
	// Usable returns the addresses that containers may use. If any address is missing, trouble says why.
	Usable() (list []netip.Prefix, trouble string)
}

// GatewaysConfig configures Gateways.
type GatewaysConfig struct {
	Guests    machine.Guests
	HostAddrs HostAddrs
	Expose    bool // the host has, or will get, an address in the default network
	Terms     nodeext.Terms
}

// Gateways knows the addresses at which workloads reach their host. It is safe for concurrent use.
//
// A saved or migrated workload remembers its gateway and its resolver. Both are therefore a shared
// gateway, which is one address that every host answers for, instead of the host's own address.
// The IPv4 gateway is allocated, and is part of the record. The IPv6 gateway follows from the subnet.
type Gateways struct {
	cfg         GatewaysConfig
	unsupported error // why the host cannot have shared gateways, or nil; constant after Load

	applying sync.Mutex // without it, an older list could reach the kernel last

	mu        sync.Mutex
	own       map[string][]netip.Prefix        // the host's addresses in named networks, by the ID of its record
	users     map[string]workload.Record       // the records that have a shared gateway, by ID
	byGateway map[netip.Prefix]map[string]bool // their IDs
}

// NewGateways returns a Gateways without any workload.
func NewGateways(c GatewaysConfig) *Gateways {
	return &Gateways{
		cfg:       c,
		own:       map[string][]netip.Prefix{},
		users:     map[string]workload.Record{},
		byGateway: map[netip.Prefix]map[string]bool{},
	}
}

// Load is like Set for all records of previous runs. It takes over the shared gateways of those runs.
func (g *Gateways) Load(records []workload.Record) {
	for _, att := range records {
		g.replace(att)
	}

	// The host retries after other errors.
	if err := g.Apply(); errors.Is(err, errors.ErrUnsupported) {
		g.unsupported = err
	}
}

// Set brings the shared gateways up to date with a record. It fails only if the workload needs a shared
// gateway. The host retries after any error, and reports it.
func (g *Gateways) Set(att workload.Record) error {
	if !g.replace(att) {
		return nil
	}

	err := g.Apply()
	needed := att.SharedGateway.IsValid() || gateway6.IsShared(att.Gateway6)
	if !needed || !att.Phase.Forwards() {
		return nil
	}
	return err
}

// replace notes a record, and reports whether the shared gateways may depend on it.
func (g *Gateways) replace(att workload.Record) (relevant bool) {
	g.mu.Lock()
	defer g.mu.Unlock()

	if att.IsHost() {
		delete(g.own, att.ID)
		if len(att.Addresses) > 0 {
			g.own[att.ID] = att.Addresses
		}
		return true
	}

	before, wasUser := g.users[att.ID]
	delete(g.users, att.ID)
	for _, gateway := range sharedGateways(before) {
		delete(g.byGateway[gateway], att.ID)
		if len(g.byGateway[gateway]) == 0 {
			delete(g.byGateway, gateway)
		}
	}

	gateways := sharedGateways(att)
	for _, gateway := range gateways {
		if g.byGateway[gateway] == nil {
			g.byGateway[gateway] = map[string]bool{}
		}
		g.byGateway[gateway][att.ID] = true
		g.users[att.ID] = att
	}
	return wasUser || len(gateways) > 0
}

// sharedGateways returns the shared gateways that a workload has.
func sharedGateways(att workload.Record) []netip.Prefix {
	return slices.DeleteFunc([]netip.Prefix{att.SharedGateway, sharedGateway6(att)}, func(p netip.Prefix) bool { return !p.IsValid() })
}

// sharedGateway6 returns the shared IPv6 gateway of a workload that can be saved or moved, and otherwise
// zero. It ignores Gateway6, which release 0.7 has replaced in some stored records although the guest kept its route.
func sharedGateway6(att workload.Record) netip.Prefix {
	keptGuest := att.Keep && att.TAP
	if !keptGuest && !att.Movable() {
		return netip.Prefix{}
	}

	for _, addr := range att.Addresses {
		if addr.Addr().Is6() {
			return gateway6.Shared(addr)
		}
	}
	return netip.Prefix{}
}

// Apply makes the host answer for the shared gateways of its workloads. Call it when the host's own
// addresses may have changed.
func (g *Gateways) Apply() error {
	if g.unsupported != nil {
		return nil
	}

	g.applying.Lock()
	defer g.applying.Unlock()
	return g.cfg.Guests.SetGateways(g.Served())
}

// Served returns the shared gateways that this host answers for, sorted by address.
func (g *Gateways) Served() (list []guest.Gateway) {
	for gateway, att := range g.InUse() {
		if g.CanServe(att, gateway.Addr()) {
			list = append(list, guest.Gateway{Addr: gateway.Addr(), Network: att.NetworkSubnet()})
		}
	}

	slices.SortFunc(list, func(a, b guest.Gateway) int { return a.Addr.Compare(b.Addr) })
	return list
}

// InUse returns the shared gateways of all records, including parked records, each with one of its users.
func (g *Gateways) InUse() map[netip.Prefix]workload.Record {
	g.mu.Lock()
	defer g.mu.Unlock()

	inUse := map[netip.Prefix]workload.Record{}
	for gateway, ids := range g.byGateway {
		for id := range ids {
			inUse[gateway] = g.users[id]
			break
		}
	}
	return inUse
}

// Unsupported returns why the host cannot have shared gateways, or nil.
func (g *Gateways) Unsupported() error { return g.unsupported }

// CanServe reports whether this host can have an address as a shared gateway in a workload's network.
func (g *Gateways) CanServe(att workload.Record, addr netip.Addr) bool {
	if !addr.IsValid() || g.unsupported != nil {
		return false
	}
	return slices.ContainsFunc(g.ownAddresses(att), func(own netip.Prefix) bool { return own.Contains(addr) })
}

// Shared returns the shared IPv4 gateway of a workload if this host answers for it, and otherwise zero.
func (g *Gateways) Shared(att workload.Record) netip.Addr {
	if addr := att.SharedGateway.Addr(); g.CanServe(att, addr) {
		return addr
	}
	return netip.Addr{}
}

// Shared6 is like Shared for IPv6.
func (g *Gateways) Shared6(att workload.Record) netip.Addr {
	if addr := sharedGateway6(att).Addr(); g.CanServe(att, addr) {
		return addr
	}
	return netip.Addr{}
}

// HostAddresses returns the addresses at which a workload reaches the host. Its shared gateways come first.
func (g *Gateways) HostAddresses(att workload.Record) (list []netip.Prefix) {
	for _, gateway := range sharedGateways(att) {
		if g.CanServe(att, gateway.Addr()) {
			list = append(list, gateway)
		}
	}
	return append(list, g.ownAddresses(att)...)
}

// ownAddresses returns the host's own addresses in a workload's network.
func (g *Gateways) ownAddresses(att workload.Record) []netip.Prefix {
	if att.Network == "" {
		return g.cfg.HostAddrs.Addresses()
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	return g.own[overlayip.HostNetworkPrefix+att.NetworkID]
}

// Guest describes a workload for [machine.Guests].
func (g *Gateways) Guest(att workload.Record) guest.Guest {
	mac, _ := net.ParseMAC(att.MAC) // the host has formatted it

	return guest.Guest{
		Port:      att.Port,
		MAC:       mac,
		Addresses: att.Addresses,
		Network:   att.NetworkSubnet(),
		Gateway:   g.Shared(att),
	}
}
