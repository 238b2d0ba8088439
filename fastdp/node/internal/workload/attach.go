package workload

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
)

func (a Attach) apply(r Record) (Record, error) {
	base, err := a.base(r)
	if err != nil {
		return r, err
	}
	if err := a.check(base); err != nil {
		return r, err
	}

	next := base
	next.Phase = a.phase(base)
	next.Keep = base.Keep || a.Keep
	next.Adopted = false
	next.Identity = a.mergeIdentity(base)
	next.Device = a.mergeDevice(base.Device)

	if a.Routes == SubnetRoutes && next.TAP && !next.DHCP {
		return r, fmt.Errorf("%w: a virtual machine without DHCP has to configure its own routes", ErrUnsupported)
	}
	if next.Phase == Incoming {
		return next, checkUnchanged(base, next)
	}
	return next, nil
}

// base returns the record that the request builds on: a new record, this host's record, or the source's.
func (a Attach) base(r Record) (Record, error) {
	switch {
	case r.Phase == Closed && (a.Source == nil || !a.Force || a.Incoming):
		// The hypervisor may run an outdated copy, whose next frame would take the workload over.
		if a.Source != nil {
			return r, fmt.Errorf("%w; if it runs the right copy, take the guest back with %s", heldError(r), a.Terms.Of(nodeext.TermForce))
		}
		return r, heldError(r)

	case a.Source != nil && r.Phase != Closed:
		// The owner does not move with a guest, because a user ID means nothing on another host.
		r.Owner = 0
		return a.Source.record(r)

	case a.Source != nil:
		return a.Source.record(r)

	case a.Resume && !r.Phase.Forwards() && !(r.Phase == Unplugged && r.Keep):
		return r, fmt.Errorf("cannot resume %s, which is %w here; only a movable workload can come from another host", r.ID, ErrNotAttached)

	case !r.Phase.Exists():
		return a.newRecord(), nil

	case r.Phase.Forwards():
		return r, nil
	}

	// The workload has been restarted, and its previous device is gone.
	r.Sharers = nil
	if !r.Movable() { // the cluster reserves the addresses of a movable workload
		r.Addresses = a.Reusable
	}
	if r.Keep {
		return r, nil
	}
	return a.restarted(r), nil
}

func (a Attach) newRecord() Record {
	r := Record{ID: a.ID}
	r.TAP = a.TAP
	r.Network = a.Network
	r.NetworkID = a.NetworkID
	r.Undecided = true
	return r
}

// restarted returns the record for the next run of a workload that is not kept. It inherits its
// addresses and its access rules, unless the request asks for other addresses or for another network.
// A request for another subnet replaces only the addresses of that IP family.
func (a Attach) restarted(r Record) Record {
	ownAddresses := len(a.Addresses) > 0 || a.NoAddress
	if ownAddresses || a.NetworkID != r.NetworkID {
		return a.newRecord()
	}

	r.Addresses = Without(r.Addresses, a.leftBehind(r))
	r.TAP = a.TAP
	r.MAC = ""
	r.Names = nil
	r.Service = ""
	r.Health = ""
	r.DefaultRoute = false
	r.Device = a.newRecord().Device

	// A runtime repeats its options at each start, so an inherited exemption would outlast the option.
	r.Router = false
	r.AllowAddresses = nil
	return r
}

// check returns an error if the request contradicts the workload that it means.
func (a Attach) check(r Record) error {
	switch {
	case r.TAP != a.TAP:
		return fmt.Errorf("%s is already attached and kept, and cannot change between a namespace and a virtual machine; detach it first", r.ID)

	case r.NetworkID != a.NetworkID && r.Keep:
		return fmt.Errorf("%s %w; name that network, or detach it first", r.ID, ErrOtherNetwork)

	case r.NetworkID != a.NetworkID:
		return fmt.Errorf("interface %s of %s %w; name that network, or choose another interface", cmp.Or(r.Interface, r.Port), r.ID, ErrOtherNetwork)

	case a.Incoming && r.Phase == Running:
		return fmt.Errorf("%s cannot be incoming, because it is on this host already", r.ID)

	case a.Existing && (a.Owner != 0 || a.Queues != 0):
		return fmt.Errorf("the hypervisor has created the device %s, and chooses its owner and its queues", a.Port)

	case a.NoOwner && r.Owner != 0 && r.Phase.Forwards():
		return fmt.Errorf("the device of %s belongs to user %d; to change that, first park it with %s", r.ID, r.Owner, a.Terms.Of(nodeext.TermPark))

	case r.RulesLost && !a.Restricted():
		return fmt.Errorf("the access rules of %s are lost; give it a list, which you can lift afterwards, or detach it", r.ID)

	case r.Service != "" && a.Service != "" && a.Service != r.Service:
		return fmt.Errorf("%w: %s is already a backend of %s; detach it first", ErrUnsupported, r.ID, r.Service)
	}

	// A runtime may propose any MAC address for a member of a named network, and gets the right one.
	// A hypervisor cannot be corrected like that.
	binding := r.Keep && (r.Network == "" || r.TAP)
	if binding && a.MAC != "" && r.MAC != "" && a.MAC != r.MAC {
		return fmt.Errorf("%s is kept with the MAC address %s; configure that address, or detach it first", r.ID, r.MAC)
	}

	if r.Movable() {
		return a.checkFixedAddresses(r)
	}
	return a.checkKeptAddresses(r)
}

// checkKeptAddresses returns an error if the request means to replace an address of a parked workload.
// A request removes nothing, so the workload would get both addresses. Callers expect that only if
// the workload has its device.
func (a Attach) checkKeptAddresses(r Record) error {
	if !r.Keep || r.Phase.Forwards() {
		return nil
	}

	// The request may add an IP family, add to a complete list, or name some of the addresses.
	added := Without(a.Addresses, r.Addresses)
	omitted := Without(r.Addresses, a.Addresses)
	replaces := slices.ContainsFunc(added, func(p netip.Prefix) bool { return len(ofFamily(omitted, p)) > 0 })

	if replaces || len(a.leftBehind(r)) > 0 {
		return fmt.Errorf("%s already has the addresses %v; to change them, detach it, and attach it again with all of its options", r.ID, r.Addresses)
	}
	return nil
}

// leftBehind returns the addresses of a workload that the requested subnet would replace. Those are all
// addresses of the subnet's IP family, unless one of them is in that subnet.
func (a Attach) leftBehind(r Record) []netip.Prefix {
	if len(a.Addresses) > 0 || !a.wantsOtherSubnet(r) {
		return nil
	}
	return ofFamily(r.Addresses, a.Subnet)
}

// wantsOtherSubnet reports whether the request names a subnet in which the workload has no address. Prefix
// lengths do not matter, because the allocator reuses any address of the workload in that subnet.
func (a Attach) wantsOtherSubnet(r Record) bool {
	inSubnet := func(p netip.Prefix) bool { return a.Subnet.Contains(p.Addr()) }
	return a.Subnet.IsValid() && !slices.ContainsFunc(r.Addresses, inSubnet)
}

// ofFamily returns the addresses that have the same IP family as p.
func ofFamily(addrs []netip.Prefix, p netip.Prefix) []netip.Prefix {
	v4, v6 := overlayip.Split(addrs)
	if p.Addr().Is4() {
		return v4
	}
	return v6
}

// checkFixedAddresses returns an error if the request asks for an address that a movable workload lacks.
func (a Attach) checkFixedAddresses(r Record) error {
	if a.wantsOtherSubnet(r) || len(Without(a.Addresses, r.Addresses)) > 0 {
		return fixedAddressesError(r)
	}
	return nil
}

func fixedAddressesError(r Record) error {
	return fmt.Errorf("%s is movable, so its addresses %v cannot change; detach it first", r.ID, r.Addresses)
}

// phase returns the phase in which the request leaves a workload.
func (a Attach) phase(r Record) Phase {
	if a.Source != nil && a.Incoming {
		return Incoming
	}

	// A start script runs on the target before the guest has left its host.
	if r.Phase == Incoming && !a.Arrives {
		return Incoming
	}
	return Running
}

// mergeIdentity adds the request to the identity of a workload. It replaces only the lists that the request has.
func (a Attach) mergeIdentity(r Record) Identity {
	next := r.Identity
	next.Routes = cmp.Or(a.Routes, r.Routes)
	next.Exposed = a.Exposed // the host's requests state the whole membership
	next.Hairpin = a.Hairpin || r.Hairpin
	next.Router = (a.Router || r.Router) && !a.NoRouter
	next.Service = cmp.Or(a.Service, r.Service)
	next.AllowFrom = cmp.Or(a.AllowFrom, r.AllowFrom)
	next.AllowTo = cmp.Or(a.AllowTo, r.AllowTo)

	if a.AllowAddresses != nil {
		next.AllowAddresses = append([]netip.Prefix(nil), a.AllowAddresses...) // an empty list becomes nil, as when it is loaded
	}

	if a.DefaultRoute {
		next.DefaultRoute = true
		next.FallbackRoute = a.FallbackRoute
	}

	// Only the current host of an incoming guest can observe its health.
	if !r.Phase.Forwards() && a.phase(r) != Incoming {
		next.Health = a.Health
	}

	if len(a.Labels) > 0 {
		next.Labels = maps.Collect(maps.All(r.Labels))
		maps.Copy(next.Labels, a.Labels)
	}

	if len(a.Names) > 0 {
		next.Names = a.mergeNames(r)
	}
	return next
}

// mergeNames adds the requested names. It drops the ignored names, because the request may correct them.
func (a Attach) mergeNames(r Record) []string {
	names := slices.DeleteFunc(slices.Clone(r.Names), func(name string) bool {
		return slices.Contains(a.Ignored, name)
	})
	names = sortedSet(append(names, a.Names...))
	if !r.IsSandbox() {
		return names
	}

	first := a.Names[0]
	names = slices.DeleteFunc(names, func(name string) bool { return name == first })
	return slices.Insert(names, 0, first)
}

func sortedSet(names []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(names)))
}

// mergeDevice returns the device that the request asks for, with the options that it omits.
func (a Attach) mergeDevice(d Device) Device {
	next := a.Device
	if a.Found { // only Repair changes the MTU of an existing device
		next.MTU = cmp.Or(d.MTU, a.MTU)
	}
	next.Gateway = d.Gateway
	next.Gateway6 = d.Gateway6
	next.Guarded = d.Guarded

	if d.Undecided {
		d.DHCP = a.DefaultDHCP
	}
	next.DHCP = (a.DHCP || d.DHCP) && !a.NoDHCP
	next.Queues = cmp.Or(a.Queues, d.Queues)
	if !a.NoOwner {
		next.Owner = cmp.Or(a.Owner, d.Owner)
	}
	return next
}

// Endpoint records an interface that a container runtime configures itself, with addresses that the
// runtime has already allocated.
type Endpoint struct {
	Identity
	Device

	// Peer is the name of the container's end until the runtime has moved it.
	Peer string
}

func (e Endpoint) apply(r Record) (Record, error) {
	if r.Phase.HasDevice() {
		return r, fmt.Errorf("%s is already attached as %s; detach it first", r.ID, r.Port)
	}

	next := Record{ID: r.ID, Phase: Running, Identity: e.Identity, Device: e.Device}
	next.MAC = "" // the runtime may still change it
	return next, nil
}
