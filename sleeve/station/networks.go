package station

import (
	"context"
	"errors"
	"net/netip"

	"github.com/overweave/overweave/internal/packet/netmac"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/overlay"
)

// Networks returns the named networks of the cluster. The station reaches only the members of
// [Config.NamedNetwork]; run one station for each network that a program needs.
func (n *Node) Networks() []network.Network { return n.networks.List() }

// joinNamed gets the addresses in Config.NamedNetwork, and the MAC address that identifies the network.
func (n *Node) joinNamed(ctx context.Context) error {
	if err := n.waitRing(ctx); err != nil {
		return err
	}
	joined, err := n.networks.Create(ctx, network.Network{Name: n.cfg.NamedNetwork})
	if err != nil {
		return err
	}
	if _, err := n.ipam.Verify(ctx, owner); err != nil { // a stored address may have been reclaimed and reused
		return err
	}
	if len(n.ipam.Lookup(owner, joined.Subnet)) == 0 {
		if err := n.freeStored(ctx); err != nil {
			return err
		}
	}
	if n.addr, err = n.claimIn(ctx, joined.Subnet); err != nil {
		return err
	}
	if _, err := n.networks.Lookup(ctx, joined.ID); err != nil { // it may have been removed in the meantime
		return err
	}
	if n.ipam6 != nil && joined.Subnet6.IsValid() {
		if n.addr6, err = n.ipam6.Allocate(ctx, owner, joined.Subnet6); err != nil {
			return err
		}
	}
	n.joined.Store(&joined)
	n.engines.SetLocalNetworks(false, []netip.Prefix{joined.Subnet})
	n.applyRoutes()
	n.port.SetMAC(overlay.MAC(netmac.For(n.addr.Addr())))
	return nil
}

// claimIn gets an address in a subnet. Like allocate, it first asks for single addresses, because an
// allocation would take half of the subnet away from the hosts.
func (n *Node) claimIn(ctx context.Context, subnet netip.Prefix) (netip.Prefix, error) {
	hosts := uint64(1)<<(32-subnet.Bits()) - 2
	for i := uint64(0); i < guesses && len(n.ipam.Lookup(owner, subnet)) == 0; i++ {
		if a := at(subnet, 1+(uint64(n.peer)+i*hosts/guesses)%hosts); n.ranges(isReachable).contain(a.Addr()) {
			_ = n.claim(ctx, a) // Allocate is the last resort, and reports the error
		}
	}
	return n.ipam.Allocate(ctx, owner, subnet)
}

// leaveNamed prepares for an address in the default network. It frees the address that a previous run
// had in a named network, and gives the networks a moment to arrive, so that isNamed knows their subnets.
func (n *Node) leaveNamed(ctx context.Context) error {
	if n.networks == nil {
		return nil
	}
	limited, cancel := context.WithTimeout(ctx, topologyDelay)
	defer cancel()
	_ = n.networks.WaitSync(limited) // times out if no other peer has named networks, as with Weave Net
	return n.freeStored(ctx)
}

func (n *Node) freeStored(ctx context.Context) error {
	if err := n.ipam.FreeAll(ctx, owner); !errors.Is(err, ipam.ErrNotOwned) {
		return err
	}
	return nil
}

// isNamed reports whether an address lies in a named network.
func (n *Node) isNamed(a netip.Prefix) bool {
	_, named := n.networks.Containing(a.Addr())
	return named
}

// namedSubnet returns the IPv4 subnet of the station's named network, or zero in the default network.
func (n *Node) namedSubnet() netip.Prefix {
	if joined := n.joined.Load(); joined != nil {
		return joined.Subnet
	}
	return netip.Prefix{}
}

// accepts reports whether a frame comes from the station's network.
func (n *Node) accepts(frame []byte) bool {
	// Another network may have the subnet now, and its frames would look the same.
	if joined := n.joined.Load(); joined != nil && n.networks.Check(joined.ID) != nil {
		return false
	}
	return netmac.Admits(frame, n.cfg.Network, n.namedSubnet())
}

// lookup returns the addresses of a full name in the station's network.
func (n *Node) lookup(name string) []netip.Addr {
	addrs, _ := n.networks.View(n.networks.WithServices(n.names, n.addr, n.addr6), n.namedSubnet()).Lookup(name)
	return n.balance(addrs...)
}
