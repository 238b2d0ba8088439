package workload

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
)

// Edit replaces the names, the service, the health, the labels, the routes and the access rules of a
// workload. It can also remove addresses, which then become Surplus.
type Edit struct {
	Identity
	Keep bool
}

func (e Edit) apply(r Record) (Record, error) {
	if r.Keep && !e.Keep {
		return r, fmt.Errorf("%s is kept until it is detached", r.ID)
	}
	if err := checkRemoval(r, e.Addresses); err != nil {
		return r, err
	}

	next := r
	next.Keep = e.Keep
	next.Service = e.Service
	next.Health = e.Health
	next.Labels = e.Labels
	next.Routes = e.Routes
	next.AllowFrom = e.AllowFrom
	next.AllowTo = e.AllowTo
	if !slices.Equal(e.Names, r.Names) {
		next.Names = sortedSet(e.Names)
	}

	removed := Without(r.Addresses, e.Addresses)
	next.Addresses = Without(r.Addresses, removed)
	next.Surplus = slices.Concat(r.Surplus, removed)

	if r.Phase == Incoming {
		return next, checkUnchanged(r, next)
	}
	return next, nil
}

// checkRemoval returns an error unless a workload can keep working with only the addresses in left.
func checkRemoval(r Record, left []netip.Prefix) error {
	removed := Without(r.Addresses, left)
	if len(left)+len(removed) != len(r.Addresses) {
		return fmt.Errorf("cannot add an address to %s with an update; attach it again", r.ID)
	}
	if len(removed) == 0 {
		return nil
	}

	had4, _ := overlayip.Split(r.Addresses)
	left4, _ := overlayip.Split(left)
	switch {
	case r.Movable():
		return fixedAddressesError(r)
	case len(left) == 0:
		return fmt.Errorf("cannot remove the last address of %s; detach it", r.ID)
	case r.DHCP && len(left4) == 0:
		return fmt.Errorf("cannot remove the last IPv4 address of %s, which uses DHCP; detach it", r.ID)
	case r.Network != "" && len(had4) > 0 && !slices.Contains(left, had4[0]):
		return fmt.Errorf("%w: the MAC address of %s is derived from %s; detach it completely", ErrUnsupported, r.ID, had4[0])
	case !r.Phase.HasDevice():
		return fmt.Errorf("cannot remove an address of %s, which has no interface; detach it", r.ID)
	}
	return nil
}

// Repair adapts a workload's interface to changes of the host. A zero field asks for no change.
type Repair struct {
	MTU      int
	Gateway  netip.Addr
	Gateway6 netip.Addr
}

func (p Repair) apply(r Record) (Record, error) {
	r.MTU = cmp.Or(p.MTU, r.MTU)
	r.Gateway = cmp.Or(p.Gateway, r.Gateway)
	r.Gateway6 = cmp.Or(p.Gateway6, r.Gateway6)
	return r, nil
}

// FreeSurplus gives up the surplus addresses of a workload.
type FreeSurplus struct{}

func (FreeSurplus) apply(r Record) (Record, error) {
	r.Surplus = nil
	return r, nil
}

// Vacate makes a record give up the name of its device, because another record needs that name. That happens
// to a parked guest whose hypervisor has reused the name, and to the host in a network that is cut off.
type Vacate struct {
	// Port is the name for the next device of a guest.
	Port string
}

func (v Vacate) apply(r Record) (Record, error) {
	r.Phase = Unplugged
	r.Port = v.Port
	r.Existing = false

	// The host's addresses stay allocated, and Attach gets them again.
	if r.IsHost() {
		r.Interface = ""
		r.Addresses = nil
	}
	return r, nil
}

// Locate reports where the namespace of a container is. Only the paths and the identity count.
type Locate struct{ Device }

func (Locate) isFact() {}

func (l Locate) apply(r Record) (Record, error) {
	r.NetNS = l.NetNS
	r.Namespace = l.Namespace
	r.Entry = l.Entry
	return r, nil
}

// Join reports the named network of a workload whose record has lost it.
type Join struct {
	Network   string
	NetworkID string
}

func (Join) isFact() {}

func (j Join) apply(r Record) (Record, error) {
	r.Network = j.Network
	r.NetworkID = j.NetworkID
	return r, nil
}

// Describe reports which container has an endpoint, and the container's names.
type Describe struct {
	Container string
	Names     []string
}

func (Describe) isFact() {}

func (d Describe) apply(r Record) (Record, error) {
	r.Container = d.Container

	// The names are not sorted, because reverse lookups return the first name.
	r.Names = nil
	for _, name := range d.Names {
		if !slices.Contains(r.Names, name) {
			r.Names = append(r.Names, name)
		}
	}
	return r, nil
}

// Report reports the health of a running container. A container that is a backend keeps its service.
type Report struct {
	Health  string
	Service string
}

func (Report) isFact() {}

func (p Report) apply(r Record) (Record, error) {
	if r.Phase == Running {
		r.Health = p.Health
		r.Service = cmp.Or(r.Service, p.Service)
	}
	return r, nil
}

// Share is like Report for a container that uses the namespace of another container. Such a container is
// recorded only while it is a backend.
type Share struct{ nodeext.Sharer }

func (Share) isFact() {}

func (s Share) apply(r Record) (Record, error) {
	i := r.SharerIndex(s.Container)
	if r.Phase != Running || (i < 0 && s.Service == "") {
		return r, nil
	}

	r.Sharers = slices.Clone(r.Sharers)
	switch {
	case i < 0:
		r.Sharers = append(r.Sharers, s.Sharer)
	case s.Health == nodeext.Exited:
		r.Sharers = slices.Delete(r.Sharers, i, i+1)
	default:
		r.Sharers[i].Health = s.Health
	}
	return r, nil
}

// SharerIndex returns the index of a container in r.Sharers, or -1.
func (r Record) SharerIndex(container string) int {
	return slices.IndexFunc(r.Sharers, func(s nodeext.Sharer) bool { return s.Container == container })
}
