package simulation

import (
	"fmt"
	"net/netip"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/node"
)

// owners remembers the addresses on each host, because they stay in use while its daemon is down.
type owners struct {
	mu     sync.Mutex
	byHost map[*host]map[netip.Addr]string
}

// checkAddresses checks that no address has two owners. The copies of a movable guest are one owner.
func (s *simulation) checkAddresses() {
	current := map[*host]map[netip.Addr]string{}
	for _, h := range s.hosts {
		if n := h.Node(); n != nil {
			current[h] = s.addressesOf(h, n)
		}
	}

	o := &s.owners
	o.mu.Lock()
	defer o.mu.Unlock()
	for h, addrs := range o.byHost {
		if current[h] == nil {
			current[h] = addrs
		}
	}
	o.byHost = current

	all := map[netip.Addr]string{}
	for _, addrs := range current {
		for addr, owner := range addrs {
			s.assign(all, addr, owner)
		}
	}
}

// addressesOf returns the owners of the addresses that a node has assigned.
func (s *simulation) addressesOf(h *host, n *node.Node) map[netip.Addr]string {
	addrs := map[netip.Addr]string{}
	for _, w := range append(n.Workloads(), n.HostInterfaces()...) {
		owner := w.ID + " on " + h.Name
		if w.Movable {
			owner = w.ID
		}

		for _, p := range w.Addresses {
			s.assign(addrs, p.Addr(), owner)
		}
		if w.Movable && w.Resolver.IsValid() {
			s.assign(addrs, w.Resolver, "the shared gateway")
		}
	}
	return addrs
}

func (s *simulation) assign(addrs map[netip.Addr]string, addr netip.Addr, owner string) {
	if other, taken := addrs[addr]; taken && other != owner {
		s.history.violate(time.Now(), "no address has two owners", "%s belongs to %s and to %s", addr, other, owner)
	}
	addrs[addr] = owner
}

// checkIdentity checks that a guest is the same on every host.
func (s *simulation) checkIdentity(guest *workload, attached node.Workload) {
	identity := func(w node.Workload) string {
		return fmt.Sprint(w.Addresses, w.MAC, w.Network, w.Names, w.Service, w.Labels, w.Gateway, w.Resolver, w.AllowFrom, w.AllowTo)
	}
	if want, got := identity(guest.Workload), identity(attached); got != want {
		s.history.violate(time.Now(), "a guest keeps its identity", "%s has become %s", want, got)
	}
}
