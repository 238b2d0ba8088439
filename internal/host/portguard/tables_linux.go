package portguard

import (
	"bytes"
	"errors"
	"maps"
	"net/netip"
	"slices"

	"github.com/google/nftables"

	"github.com/overweave/overweave/internal/host/nft"
	"github.com/overweave/overweave/internal/host/repair"
	"github.com/overweave/overweave/internal/link/netmac"
)

// Tables derives the guards and the isolation of named networks from a bridge's ports, and keeps both tables
// in the kernel. The caller of its methods must hold TablesConfig.Lock. Its errors wrap [errors.ErrUnsupported]
// if the kernel has no nftables support for bridges.
type Tables struct {
	guard, isolation *nft.Owner

	guards  Config
	all     netip.Prefix
	members map[netip.Prefix]int // the number of ports in each network
	hosts   int                  // the number of those ports that lead to the host itself
}

// Keep returns the Tables for a bridge, and adds their tasks to a loop. The tables of a previous run stay
// untouched until SetGuards and SetRange are called.
func Keep(loop *repair.Loop, c TablesConfig) *Tables {
	t := &Tables{members: map[netip.Prefix]int{}}
	for p := range c.Ports {
		t.count(p, 1)
	}
	t.guard = nft.Keep(loop, nft.Spec{Family: nftables.TableFamilyBridge, Name: guardTable(c.Bridge), Lock: c.Lock, Describe: func(b *nft.Batch) {
		if !t.guards.RA && !t.guards.Spoof {
			return
		}
		builder{b}.build(t.guards)
		for p := range c.Ports {
			if p, ok := t.guarded(p); ok {
				addPort(b, p)
			}
		}
	}})
	t.isolation = nft.Keep(loop, nft.Spec{Family: nftables.TableFamilyBridge, Name: netmac.Table(c.Bridge), Lock: c.Lock, Describe: func(b *nft.Batch) {
		if t.all.IsValid() {
			isolationRules(b, t.all, c.Ports)
		}
	}})
	return t
}

// SetGuards turns the RA guard and the spoof guard on or off. Without either, there is no table for them.
func (t *Tables) SetGuards(ra, spoof bool) error {
	t.guards = Config{RA: ra, Spoof: spoof}
	return unsupported(t.guard.Apply())
}

// SetRange sets the IPv4 range that contains all networks of the cluster. Only members may use its MAC
// addresses; see package netmac. The zero prefix turns the isolation off.
func (t *Tables) SetRange(all netip.Prefix) error {
	t.all = all
	return unsupported(t.isolation.Apply())
}

// Change updates the rules after one of the ports has changed. The zero Port stands for a missing port. The
// cost does not depend on the other ports, except for the first and the last member of any network, and the
// first and the last interface of the host.
// After an error, the loop retries.
func (t *Tables) Change(before, after Port) error {
	errGuard := t.guard.Change(func(b *nft.Batch) {
		old, had := t.guarded(before)
		next, has := t.guarded(after)
		if had == has && bytes.Equal(old.MAC, next.MAC) && slices.Equal(old.Addrs, next.Addrs) {
			return
		}
		if had {
			deletePort(b, old)
		}
		if has {
			addPort(b, next)
		}
	})
	hadMembers, hadHosts := t.HasMembers(), t.hosts > 0
	first := t.count(after, 1) == 1
	last := t.count(before, -1) == 0
	if hadMembers != t.HasMembers() || hadHosts != (t.hosts > 0) { // the lookups in those sets come or go
		return errors.Join(errGuard, t.isolation.Apply())
	}
	return errors.Join(errGuard, t.isolation.Change(func(b *nft.Batch) {
		if before.Network == after.Network && before.isHost() == after.isHost() && (!after.isHost() || bytes.Equal(before.MAC, after.MAC)) {
			return
		}
		forMembership(before, func(set string, e nftables.SetElement) { b.Delete(set, nftables.SetElement{Key: e.Key}) })
		if last {
			b.DeleteChain(networkChain(before.Network))
		}
		if first {
			addNetwork(b, after.Network)
		}
		forMembership(after, b.Add)
	}))
}

// count adjusts the number of members in a port's network, and returns the new number. It returns -1 for a
// port in the default network.
func (t *Tables) count(p Port, delta int) int {
	if !p.Network.IsValid() {
		return -1
	}
	if p.isHost() {
		t.hosts += delta
	}
	n := t.members[p.Network] + delta
	if t.members[p.Network] = n; n == 0 {
		delete(t.members, p.Network)
	}
	return n
}

// guarded returns a port as the guards see it, and whether they apply to it.
func (t *Tables) guarded(p Port) (Port, bool) {
	if !t.guards.Spoof {
		p.MAC, p.Addrs = nil, nil
	}
	return p, p.Name != "" && !p.Router
}

// HasMembers reports whether any port is in a named network.
func (t *Tables) HasMembers() bool { return len(t.members) > 0 }

// Networks returns the sorted subnets of the networks that have a port here.
func (t *Tables) Networks() []netip.Prefix {
	return slices.SortedFunc(maps.Keys(t.members), netip.Prefix.Compare)
}

// Previous returns what the tables of a previous run say about the ports of a bridge.
func Previous(bridge string) map[string]Port {
	ports := readGuarded(nft.NewTable(nftables.TableFamilyBridge, guardTable(bridge), 0))
	for name, network := range readMembers(nft.NewTable(nftables.TableFamilyBridge, netmac.Table(bridge), 0)) {
		p := ports[name]
		p.Name, p.Network = name, network
		ports[name] = p
	}
	return ports
}

// RemoveFor removes the tables of a bridge, if they exist.
func RemoveFor(bridge string) error {
	_, errGuard := nft.NewTable(nftables.TableFamilyBridge, guardTable(bridge), 0).Remove()
	_, errIsolation := nft.NewTable(nftables.TableFamilyBridge, netmac.Table(bridge), 0).Remove()
	return errors.Join(errGuard, errIsolation)
}
