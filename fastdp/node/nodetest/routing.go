package nodetest

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// lan is a simulated Ethernet segment, as one host sees it. Only this package's own tests connect a host to a LAN.
type lan struct {
	own        netip.Prefix
	responds   func(netip.Addr) bool
	neighbours map[netip.Addr]neighbour
}

type neighbour struct {
	resolved bool
	updated  time.Time
}

// ReadHostRouting describes a simulated host, which forwards packets and has default routes.
func (k *kernel) ReadHostRouting(...string) (device.HostRouting, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	own := k.lan.own
	lookup := func(_ device.Ingress, to netip.Addr) (device.HostRoute, error) {
		if own.Contains(to) {
			hop := device.NextHop{Link: 1, Prefix: own.Masked(), Own: own.Addr()}
			return device.HostRoute{Prefix: hop.Prefix, OnLink: true, Usable: true, NextHops: []device.NextHop{hop}}, nil
		}
		return device.HostRoute{Prefix: netip.PrefixFrom(to, 0).Masked(), Usable: true}, nil
	}
	return device.HostRouting{Forwarding: true, Forwarding6: true, Lookup: lookup}, nil
}

func (*kernel) WatchHostRouting(context.Context, func()) error { return nil }

func (k *kernel) WatchSubnets(ctx context.Context, changed func()) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-k.lanChanged:
			changed()
		}
	}
}

// LinkPrefixes returns the subnet of the host's LAN, and the destinations of its on-link routes.
func (k *kernel) LinkPrefixes() ([]netip.Prefix, error) {
	k.mu.Lock()
	defer k.mu.Unlock()

	prefixes := slices.Clone(k.onLink)
	if k.lan.own.IsValid() {
		prefixes = append(prefixes, k.lan.own.Masked())
	}
	return prefixes, nil
}

func (k *kernel) Neighbours(device.NextHop) (list []device.Neighbour, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for addr, n := range k.lan.neighbours {
		list = append(list, device.Neighbour{Addr: addr, Resolved: n.resolved, MAC: netmac.For(addr).String(), Age: time.Since(n.updated)})
	}
	return list, nil
}

func (k *kernel) ProbeNeighbours(_ device.NextHop, addrs []netip.Addr) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, addr := range addrs {
		k.lan.neighbours[addr] = neighbour{k.lan.responds(addr), time.Now()}
	}
	return nil
}
