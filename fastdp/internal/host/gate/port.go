package gate

import (
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// Config configures a [Keeper]. The fields that hostnet.Config has too have the same meaning.
type Config struct {
	Bridge   string
	MTU      int    // of the workloads' interfaces
	PeerPort uint16 // tells the nodes of one host apart

	RAGuard, NoRAGuard, SpoofGuard, NoBackstop bool
	Networks                                   netip.Prefix
	// AddressRanges are the first ranges of the address guard; see [Keeper.SetAddressRanges].
	AddressRanges []netip.Prefix
	// Bypassed, if not nil, says why frames do not pass the bridge's netfilter hooks.
	Bypassed error

	// Ports are the records of the ports that previous runs have left.
	Ports []Port
	// Exists reports whether the device of one of those ports exists.
	Exists func(port string) bool
	// Recheck is called when another program may have changed the tc filters of a device, or of all devices if the
	// name is empty. The caller should then call [Keeper.Filter] again. Recheck must not block.
	Recheck func(device string)
	Log     *slog.Logger
}

// A PeerGuard describes the tc filters that keep workloads away from the peer ports. They are on the host's own
// interfaces, and not on the workloads' ports. The zero value needs no filter.
type PeerGuard struct {
	Port uint16
	Own  []netip.Prefix // the host's addresses on the bridge
}

// A Port is the record of a bridge port. Its device need not exist.
type Port struct {
	Name string
	// Attached is false if a source has restricted the port before it was attached, or after it was detached.
	// Only Name and Lists are set then.
	Attached bool

	// MAC is the address that the workload must use. It may be nil unless a check needs it.
	MAC net.HardwareAddr
	// PinMAC limits a member of a network to MAC, although its network has a whole block of MAC addresses.
	PinMAC    bool
	Addresses []netip.Prefix
	// AllowAddresses are the further subnets from which the workload may send. Like Router, they do not count while a
	// source demands the spoof guard, because its lists know only Addresses.
	AllowAddresses []netip.Prefix
	// Unknown marks a port of a previous run whose addresses are not known. The spoof guard and the address guard skip it.
	Unknown bool
	// Network is the IPv4 subnet of the port's named network, or zero for the default network.
	Network netip.Prefix
	// Router exempts the port from all guards that the Config asks for.
	Router bool
	// NoDefaultGuards leaves the port with only Config.RAGuard and Config.SpoofGuard.
	NoDefaultGuards bool
	// Exposed says that the host offers all of its ports to Network, if the port has a HostInterface.
	Exposed bool
	// TAP marks the port of a virtual machine, whose TCP MSS is clamped to fit Config.MTU.
	TAP bool
	// DHCP keeps all DHCP packets from crossing the port, because the host serves the port itself.
	DHCP bool
	// IngressQdisc says that another program may add an ingress qdisc, which the clsact qdisc of tc filters excludes.
	IngressQdisc bool

	// Lists has the demands of each source. Only the sources can change it.
	Lists [kinds]Restriction

	mayBeSealed bool // the device has had a seal, or is from a previous run
	unfiltered  bool // the guards are not known to be in tc, so nftables must have them
}

func (p Port) hasDefaultGuards() bool {
	_, isHost := p.HostInterface()
	return p.Attached && !p.Router && !p.NoDefaultGuards && !isHost
}

// A Restriction is what one [Source] demands for a port. The zero value demands nothing.
type Restriction struct {
	// Sent and Received say that the workload has a list for the connections that it opens, or accepts.
	// Sent implies Guarded, and Received implies that broadcast is dropped.
	Sent, Received bool
	// Guarded turns the spoof guard on, because the lists of other workloads rely on this port's addresses.
	Guarded bool
	// Lost marks a sealed port whose lists are unknown. It keeps its seal, and so stays cut off.
	Lost bool
}

func (r Restriction) listed() bool  { return r.Sent || r.Received }
func (r Restriction) guarded() bool { return r.Sent || r.Guarded }

// NeedsMAC reports whether a source's demands depend on the port's MAC address.
func (p Port) NeedsMAC() bool {
	all := p.restriction()
	return all.listed() || all.Guarded
}

// restriction returns the union of the sources' demands.
func (p Port) restriction() (all Restriction) {
	for _, r := range p.Lists {
		all.Sent = all.Sent || r.Sent
		all.Received = all.Received || r.Received
		all.Guarded = all.Guarded || r.Guarded
		all.Lost = all.Lost || r.Lost
	}
	return all
}

// HostInterface returns the name of the port's other end, if that is the host's own interface in a named network.
func (p Port) HostInterface() (iface string, ok bool) {
	if !p.Network.IsValid() || len(p.Addresses) == 0 {
		return "", false
	}
	port, iface := netmac.HostNames(p.Network)
	return iface, p.Name == port
}

// facts returns the port in the terms of package checks, without any guard.
func (p Port) facts() checks.Port {
	c := checks.Port{Name: p.Name, MAC: p.MAC, Network: p.Network}
	_, isHost := p.HostInterface()
	c.IsHost = isHost && p.MAC != nil
	for _, prefix := range p.Addresses {
		c.Addrs = append(c.Addrs, prefix.Addr())
		if isHost && prefix.Addr().Is6() && !c.Network6.IsValid() {
			c.Network6 = prefix.Masked()
		}
	}
	return c
}

// records holds the ports and their indexes.
type records struct {
	mu      sync.Mutex // guards the Keeper, its Sources and the fields below; see Keeper.lockAll
	ports   map[string]Port
	members map[netip.Prefix]int // the number of ports in each named network
	hosts   map[string]bool      // the ports with a HostInterface

	unfiltered map[string]bool // the ports with that flag
}

// put replaces a record, and returns its predecessor.
func (r *records) put(p Port) (before Port) {
	before = r.ports[p.Name]
	delete(r.ports, p.Name)
	delete(r.hosts, p.Name)
	delete(r.unfiltered, p.Name)
	if p.unfiltered {
		r.unfiltered[p.Name] = true
	}
	if before.Network.IsValid() {
		r.members[before.Network]--
	}
	if p.Network.IsValid() {
		r.members[p.Network]++
	}
	if r.members[before.Network] == 0 {
		delete(r.members, before.Network)
	}
	if _, isHost := p.HostInterface(); isHost {
		r.hosts[p.Name] = true
	}
	if p.Attached || p.restriction() != (Restriction{}) {
		r.ports[p.Name] = p
	}
	return before
}

// Port returns the record of a port. For an unknown port, only the name is set.
func (r *records) Port(name string) Port {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.port(name)
}

func (r *records) port(name string) Port {
	p := r.ports[name]
	p.Name = name
	return p
}

// Ports returns all records in no particular order.
func (r *records) Ports() []Port {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Values(r.ports))
}

// HostPorts returns the records with a [Port.HostInterface], sorted by name.
func (r *records) HostPorts() (list []Port) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(r.hosts)) {
		list = append(list, r.ports[name])
	}
	return list
}

// Networks returns the sorted subnets of the named networks that have a port here.
func (r *records) Networks() []netip.Prefix {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.SortedFunc(maps.Keys(r.members), netip.Prefix.Compare)
}

// HasMembers reports whether any port is in a named network.
func (r *records) HasMembers() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.members) > 0
}
