package declared

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/node/backup"
	"github.com/overweave/overweave/ipam/network"
)

// networksByID holds the networks that belong in a backup.
type networksByID map[string]network.Network

// exportedNetworks omits the duplicates that have yielded their name or subnet to another network.
func (m *Manager) exportedNetworks() networksByID {
	if m.cfg.Networks == nil {
		return nil
	}

	networks := networksByID{}
	status := m.cfg.Networks.Status()
	for _, n := range status.Networks {
		if !slices.Contains(status.Yielded, n) {
			networks[n.ID] = n
		}
	}
	return networks
}

// nameOf returns the name by which an item refers to its network. If that network is gone, another
// network may have its name, and must not get its members. The item then keeps the ID, so that the
// backup fails its check until an operator has decided.
func (networks networksByID) nameOf(id string) string { return cmp.Or(networks[id].Name, id) }

func (r *run) applyNetwork(ctx context.Context, saved backup.Network) {
	item := "network " + saved.Name
	if r.cfg.Networks == nil { // a host without addresses, such as a relay, leaves networks to other hosts
		r.report(item, backup.Differs, r.cfg.Attachments.NeedsRange("named networks").Error())
		return
	}

	n, err := r.cfg.Networks.Lookup(ctx, saved.Name)
	switch {
	case errors.Is(err, network.ErrNotFound):
		r.createNetwork(ctx, item, saved)
		return
	case err != nil:
		r.report(item, backup.Failed, err.Error())
		return
	}

	// A network with another subnet may be unrelated, and must not get the saved network's routes.
	if n.Subnet != saved.Subnet {
		r.report(item, backup.Differs, difference("subnet", n.Subnet.String(), saved.Subnet.String()))
		return
	}

	r.networks[n.Name] = n
	if saved.Subnet6.IsValid() && n.Subnet6 != saved.Subnet6 {
		r.report(item, backup.Differs, fmt.Sprintf("it lacks the subnet %s", saved.Subnet6))
	} else {
		r.report(item, backup.Unchanged, "")
	}
}

func (r *run) createNetwork(ctx context.Context, item string, saved backup.Network) {
	n := network.Network{Name: saved.Name, Subnet: saved.Subnet, Subnet6: saved.Subnet6}

	plan := creation{item: item, obstacle: r.networkObstacle(n)}

	// A real run asks the owners of the subnet instead. The survey may show the members of this very
	// network, if another host is applying the backup too.
	if r.dryRun {
		plan.obstacle = cmp.Or(plan.obstacle, r.ownersObstacle(n))
	}

	created := r.create(ctx, plan, func(ctx context.Context) (err error) {
		n, err = r.cfg.Networks.Create(ctx, n)
		return err
	})
	if !created {
		return
	}

	r.networks[n.Name] = n
	if r.dryRun {
		r.planned.networks = append(r.planned.networks, n)
	}
}

// networkObstacle returns why the registry refuses a network without asking other hosts.
func (r *run) networkObstacle(n network.Network) error {
	return cmp.Or(r.familyObstacle(n.Subnet6.Addr()), r.cfg.Networks.CheckCreate(n, r.planned.networks...))
}

// ownersObstacle predicts why the owners of a subnet would not agree to a network.
func (r *run) ownersObstacle(n network.Network) error {
	inUse := filter(slices.Collect(maps.Keys(r.holders)), n.Contains)
	if len(inUse) > 0 {
		return r.holders[slices.MinFunc(inUse, netip.Addr.Compare)].conflict()
	}
	return r.subnetObstacle(n.Subnet)
}

// join returns the network for an item with some addresses. The default network is zero.
func (r *run) join(name string, addrs ...netip.Prefix) (network.Network, error) {
	if name == "" {
		for _, p := range addrs {
			if other, named := r.cfg.Networks.Containing(p.Addr()); named {
				return network.Network{}, fmt.Errorf("its address %s is now in network %s", p.Addr(), other)
			}
		}
		return network.Network{}, nil
	}

	n, usable := r.networks[name]
	if !usable {
		return n, fmt.Errorf("network %s is missing, or has another subnet", name)
	}
	for _, p := range addrs {
		if p.Masked() != n.Subnet && p.Masked() != n.Subnet6 {
			return n, fmt.Errorf("its address %s is not in the present network %s", p, n)
		}
	}
	return n, r.cfg.Attachments.SupportsNetworks()
}

// inNetwork appends the name of a named network to the description of an item.
func inNetwork(item, name string) string {
	if name == "" {
		return item
	}
	return item + " in " + name
}
