package docker

import (
	"context"
	"fmt"
	"maps"
	"net/netip"

	dockernetwork "github.com/moby/moby/api/types/network"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
	"github.com/overweave/overweave/fastdp/node"
	named "github.com/overweave/overweave/ipam/network"
)

// NamedSubnet implements [plugin.Networks].
func (n *network) NamedSubnet(ctx context.Context, name string, want netip.Prefix, v6 bool) (netip.Prefix, error) {
	if n.core.Networks() == nil {
		return want, core.ErrNoNetworks
	}
	if host := n.core.Host(); host != nil { // a simulated host has none
		if reason := host.Status().Unisolated; reason != "" {
			return want, fmt.Errorf("%w: this host cannot isolate networks: %s", node.ErrUnsupported, reason)
		}
	}
	request := named.Network{Name: name, Subnet: want}
	if v6 {
		request = named.Network{Name: name, Subnet6: want}
	}
	created, err := n.core.Networks().Create(ctx, request)
	switch {
	case err != nil || !v6:
		return created.Subnet, err
	case !created.Subnet6.IsValid():
		return want, fmt.Errorf("network %s has no IPv6 subnet; create the Docker network without --ipv6", created.Name)
	}
	return created.Subnet6, nil
}

// NameOf implements [plugin.Networks].
func (n *network) NameOf(p netip.Prefix) string {
	joined, ok := n.core.Networks().Containing(p.Addr())
	subnet := joined.Subnet
	if p.Addr().Is6() {
		subnet = joined.Subnet6
	}
	if !ok || p.Bits() < subnet.Bits() {
		return ""
	}
	return joined.Name
}

// Creating implements [plugin.Networks].
func (n *network) Creating(ctx context.Context, id, name string) error {
	return n.known.create(ctx, id, name)
}

// Deleted implements [plugin.Networks].
func (n *network) Deleted(id string) { n.known.deleted(id) }

// SetDockerNetworks implements [engine.Networks].
func (n *network) SetDockerNetworks(list []dockernetwork.Summary) {
	n.known.set(n.withDefaultSubnets(list))

	// Tickets that are missing from the list stay, because their networks may be newer than the list.
	if err := n.tickets.change(func(stored map[string]string) { maps.Copy(stored, ticketsIn(list)) }); err != nil {
		n.core.Log().Warn("networks of Docker's address pools not stored", "err", err)
	}
}

// namedNetwork returns the named network of an endpoint, or zero. Docker does not say which pool an
// address came from, but only a named network's pool has addresses with that network's prefix.
func (n *network) namedNetwork(e plugin.Endpoint) (named.Network, error) {
	joined, _ := n.core.Networks().Containing(e.Address.Addr())
	switch e.Address.Masked() {
	case joined.Subnet:
		return joined, nil
	case joined.Subnet6:
		return joined, fmt.Errorf("network %s needs IPv4; create the Docker network without --ipv4=false", joined.Name)
	}
	return named.Network{}, nil
}
