package station

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"syscall"

	"github.com/overweave/overweave/ipam/network"
)

// joinService makes the station a backend of Config.Service.
func (n *Node) joinService(ctx context.Context) error {
	name := n.full(n.cfg.Service)
	var backends []network.Backend
	for _, addr := range slices.DeleteFunc([]netip.Prefix{n.addr, n.addr6}, func(p netip.Prefix) bool { return !p.IsValid() }) {
		if _, err := n.networks.ServiceAddr(ctx, name, addr); err != nil {
			return err
		}
		for _, name := range []string{name, "tasks." + name} {
			if err := n.names.Register(name, owner, addr.Addr()); err != nil {
				return err
			}
		}
		backends = append(backends, network.Backend{Service: name, Addr: addr})
	}
	n.networks.SetBackends(backends)
	return nil
}

// checkBackends refuses a connection to a virtual address. After balance, only the addresses of services
// without backends are left, and nothing would ever respond there.
func (n *Node) checkBackends(address string) error {
	to, _ := netip.ParseAddrPort(address) // the port checks the address
	if s, _ := n.networks.ServiceOf(to.Addr()); slices.Contains(s.Addrs, to.Addr()) {
		return fmt.Errorf("service %s has no backend: %w", s.Name, syscall.ECONNREFUSED)
	}
	return nil
}

// balance replaces each virtual address with the backends of its service. A station has no kernel that
// could translate the address.
func (n *Node) balance(addrs ...netip.Addr) (list []netip.Addr) {
	for _, addr := range addrs {
		s, _ := n.networks.ServiceOf(addr)
		if !slices.Contains(s.Addrs, addr) || len(s.Backends) == 0 {
			list = append(list, addr)
			continue
		}
		list = append(list, n.dialOrder(s.Backends)...)
	}
	return list
}

// dialOrder returns the backends of a service in the order in which a connection tries them.
func (n *Node) dialOrder(backends []netip.Addr) []netip.Addr {
	if meter := n.engines.Distances; meter != nil {
		sorted, _ := meter.Sort(backends)
		return sorted
	}

	shuffled := slices.Clone(backends)
	rand.Shuffle(len(shuffled), func(i, j int) { shuffled[i], shuffled[j] = shuffled[j], shuffled[i] })
	return shuffled
}
