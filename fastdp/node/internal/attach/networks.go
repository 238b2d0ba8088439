package attach

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/movable"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/compose/nodeext"
	"github.com/overweave/overweave/internal/compose/overlayip"
	"github.com/overweave/overweave/ipam/network"
)

// Networks manages the attachments to named networks. The host's own membership in a network is an
// attachment too, without a namespace.
type Networks struct {
	m        *Manager
	registry *network.Registry // nil if there are no IPv4 addresses
	host     machine.Host
}

// recover restores the network of an attachment whose record an earlier release has rewritten. The
// kernel's rules still know it.
func (n *Networks) recover(att *store.Attachment) {
	if n.registry == nil || att.Network != "" {
		return
	}
	if joined, ok := n.registry.Containing(n.host.Network(att.Port).Addr()); ok {
		att.Network, att.NetworkID = joined.Name, joined.ID
	}
}

// Lookup returns the network with a name or an ID, if a container of this host may join it.
func (n *Networks) Lookup(ctx context.Context, name string) (network.Network, error) {
	if err := n.Supported(); err != nil {
		return network.Network{}, err
	}
	joined, err := n.registry.Lookup(ctx, name)
	if errors.Is(err, network.ErrNotFound) {
		err = fmt.Errorf("%w; %s creates one", err, n.m.cfg.Terms.Of(nodeext.TermCreateNetwork))
	}
	return joined, err
}

// Supported returns an error if this host cannot have members of named networks.
func (n *Networks) Supported() error {
	if n.registry == nil {
		return n.m.NeedsRange("named networks")
	}
	if reason := n.host.Status().Unisolated; reason != "" {
		return fmt.Errorf("%w: this host cannot isolate networks: %s", ErrUnsupported, reason)
	}
	return nil
}

// choose returns the network that a request asks for, or zero for the default network.
func (n *Networks) choose(ctx context.Context, name string, subnet netip.Prefix) (network.Network, error) {
	switch {
	case name == "":
		return network.Network{}, nil
	case subnet.IsValid():
		return network.Network{}, errors.New("a named network has its own subnets; request either a network or a subnet")
	}
	return n.Lookup(ctx, name)
}

// addresses is like Manager.addresses, but keeps the addresses within the attachment's network. The
// attachment must have been stored, so that the network cannot be removed any more.
func (n *Networks) addresses(ctx context.Context, att store.Attachment, wanted []netip.Prefix, subnet netip.Prefix) ([]netip.Prefix, error) {
	if att.Network == "" {
		addrs, err := n.m.addresses(ctx, att.ID, wanted, subnet)
		for _, addr := range addrs {
			if other, named := n.registry.Containing(addr.Addr()); named && !slices.Contains(att.Addresses, addr) {
				return nil, fmt.Errorf("%w: address %s is in network %s; join that network, or choose another subnet", ErrUnsupported, addr.Addr(), other)
			}
		}
		return addrs, err
	}
	joined, err := n.Lookup(ctx, att.NetworkID)
	if err != nil {
		return nil, err
	}
	return n.allocate(ctx, att.ID, joined, wanted)
}

// allocate claims the wanted addresses for a member, and allocates an address of each other IP family.
func (n *Networks) allocate(ctx context.Context, id string, joined network.Network, wanted []netip.Prefix) ([]netip.Prefix, error) {
	for _, addr := range wanted {
		if addr.Masked() != joined.Subnet && addr.Masked() != joined.Subnet6 {
			return nil, fmt.Errorf("%w: address %s is not in network %s, or has another prefix length", ErrUnsupported, addr, joined)
		}
	}
	var addrs []netip.Prefix
	v4, v6 := overlayip.Split(wanted)
	for i, subnet := range []netip.Prefix{joined.Subnet, joined.Subnet6} {
		claims := [][]netip.Prefix{v4, v6}[i]
		if len(claims) == 0 && (!subnet.IsValid() || !n.m.cfg.Pools.Handles(subnet.Addr())) {
			continue
		}
		more, err := n.m.addresses(ctx, id, claims, subnet)
		if err != nil {
			return nil, err
		}
		addrs = append(addrs, more...)
	}
	return addrs, nil
}

// gateways returns the host's addresses for the default routes of an attachment. The host joins the
// attachment's named network if necessary.
func (n *Networks) gateways(ctx context.Context, att store.Attachment, addrs []netip.Prefix) (v4, v6 netip.Addr, err error) {
	if att.Network == "" {
		return n.m.cfg.awaitGateways(ctx, addrs)
	}
	host, err := n.Expose(ctx, att.NetworkID)
	if err != nil {
		return v4, v6, err
	}
	return n.m.cfg.chooseGateways(host, addrs)
}

// provideResolver waits until the host has an address in an attachment's network, where it answers DNS queries.
// The host joins a named network for that. It does not join the default network unless it is configured to.
func (n *Networks) provideResolver(ctx context.Context, att store.Attachment) (err error) {
	if att.Network != "" {
		_, err = n.Expose(ctx, att.NetworkID)
	} else if n.m.cfg.Expose {
		_, err = awaitHost(ctx, n.m.cfg.Gateways)
	}
	return err
}

// HostAddresses returns the addresses at which an attachment reaches the host. Its shared gateway comes first.
func (n *Networks) HostAddresses(att store.Attachment) []netip.Prefix {
	if n.m.Moves.sharedGateway(att).IsValid() {
		return append([]netip.Prefix{att.SharedGateway}, n.ownAddresses(att)...)
	}
	return n.ownAddresses(att)
}

// ownAddresses returns the host's own addresses in an attachment's network.
func (n *Networks) ownAddresses(att store.Attachment) []netip.Prefix {
	if att.Network == "" {
		return n.m.cfg.Gateways.Addresses()
	}
	own, _ := n.m.Get(overlayip.HostNetworkPrefix + att.NetworkID)
	return own.Addresses
}

// Expose makes the host a member of a network until Hide is called or the network is removed, and
// returns the host's addresses.
func (n *Networks) Expose(ctx context.Context, name string) ([]netip.Prefix, error) {
	joined, err := n.Lookup(ctx, name)
	if err != nil {
		return nil, err
	}
	m, id := n.m, overlayip.HostNetworkPrefix+joined.ID
	unlock, err := m.Lock(ctx, id)
	if err != nil {
		return nil, err
	}
	defer unlock()
	if att, known := m.Get(id); known && m.machine.Present(att) {
		return att.Addresses, nil
	}
	att := store.Attachment{ID: id, Network: joined.Name, NetworkID: joined.ID, MTU: m.cfg.MTU, Router: true}
	if err := m.Put(att); err != nil {
		return nil, err
	}
	if _, err = n.Lookup(ctx, joined.ID); err == nil { // it may have been removed in the meantime
		err = n.wireHost(ctx, &att, joined)
	}
	if err != nil {
		return nil, errors.Join(err, m.End(context.WithoutCancel(ctx), att))
	}
	m.cfg.Log.Info("host joined network", "network", joined.Name, "addresses", att.Addresses)
	return att.Addresses, nil
}

// wireHost creates or repairs the host's interface in a network.
func (n *Networks) wireHost(ctx context.Context, att *store.Attachment, joined network.Network) (err error) {
	if !n.m.machine.Present(*att) {
		if _, err := n.m.cfg.Pools.Verify(ctx, att.ID); err != nil { // after a long absence, another host may have the addresses
			return err
		}
		if att.Addresses, err = n.allocate(ctx, att.ID, joined, nil); err != nil {
			return err
		}
	}
	if att.Port, att.Interface, err = n.host.ExposeNetwork(ctx, att.NetworkSubnet(), att.Addresses); err != nil {
		return err
	}
	att.MTU = n.m.cfg.MTU
	return n.m.Put(*att)
}

// Hide takes the host out of a network. It fails while a container uses the host as its gateway there.
func (n *Networks) Hide(ctx context.Context, name string) error {
	name = strings.ToLower(name)
	list := slices.DeleteFunc(n.m.List(), func(att store.Attachment) bool { return name == "" || att.Network != name && att.NetworkID != name })
	if i := slices.IndexFunc(list, func(att store.Attachment) bool { return att.Gateway.IsValid() && n.m.machine.Present(att) }); i >= 0 {
		return fmt.Errorf("the host's address in network %s is %w as the gateway of %s", name, network.ErrInUse, list[i].ID)
	}
	i := slices.IndexFunc(list, store.Attachment.IsHost)
	if i < 0 {
		return fmt.Errorf("the host is %w to network %q", ErrNotAttached, name)
	}
	return n.m.Update(ctx, list[i].ID, func(att store.Attachment) error { return n.m.End(ctx, att) })
}

// InUse returns a container of this host in a network, or "". It implements network.Config.InUse.
func (n *Networks) InUse(joined network.Network) string {
	for _, att := range lookup(n.m.Table, n.m.byNetwork, joined.ID) {
		if !att.IsHost() && (att.Keep || n.m.machine.Present(att) || n.m.Working(att.ID)) {
			return att.ID
		}
	}
	stranded := n.m.Moves.Directory.Workloads(func(r movable.Record) bool {
		_, reachable := n.m.cfg.Bus.Member(r.Host) // a reachable host answers for itself
		return r.NetworkID == joined.ID && !reachable
	})
	if len(stranded) > 0 {
		return fmt.Sprintf("%s (stranded on %s), as recorded", stranded[0].ID, stranded[0].Place())
	}
	for _, o := range n.m.cfg.Pools.Owners() { // Docker gets an address before it creates the endpoint
		if holder := overlayip.ParseOwner(o.Owner); holder.Kind == overlayip.DockerEndpoint && joined.Subnet.Contains(holder.Addr) && len(n.m.WithAddress(holder.Addr)) == 0 {
			return o.Owner
		}
	}
	return ""
}

// repair restores the host's own interface in a network, for example after a reboot. It also
// releases what an attachment that is cut off no longer needs.
func (n *Networks) repair(ctx context.Context, att store.Attachment) (done []string, err error) {
	if !n.isCutOff(att) && (!att.IsHost() || n.intact(att)) {
		return nil, nil
	}

	err = n.m.locked(att, func(att store.Attachment) error {
		if reason := n.check(att); reason != nil {
			return n.vacate(ctx, att, reason)
		}
		networks := n.registry.List()
		i := slices.IndexFunc(networks, func(x network.Network) bool { return x.ID == att.NetworkID })
		if i < 0 || !att.IsHost() || n.intact(att) {
			return nil
		}

		ctx, cancel := context.WithTimeout(ctx, claimTimeout) // requests must not wait for the allocator's peers
		defer cancel()
		if err := n.wireHost(ctx, &att, networks[i]); err != nil {
			return fmt.Errorf("network %s: %w", att.Network, err)
		}
		done = []string{"interface in network " + att.Network}
		return nil
	})
	return done, err
}

// intact reports whether the host's interface in a network is configured as it should be.
func (n *Networks) intact(att store.Attachment) bool {
	link, err := n.m.machine.Lookup(att.Interface)
	v4, _ := n.m.machine.Addresses(att.Interface)
	v6, _ := n.m.machine.Addresses6(att.Interface)
	missing := func(addr netip.Prefix) bool { return !slices.Contains(v4, addr) && !slices.Contains(v6, addr) }
	return err == nil && link.Up && link.MTU == n.m.cfg.MTU && !slices.ContainsFunc(att.Addresses, missing)
}
