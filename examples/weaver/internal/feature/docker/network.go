package docker

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	engine "github.com/overweave/overweave/examples/weaver/internal/docker"
	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/packet/netmac"
	"github.com/overweave/overweave/ipam"
)

// network connects the containers of Docker networks. Docker asks for an address before it says for which container. So the
// text of the address is the ID of the attachment, and the owner of the address, as in Weave Net. On a network
// with both IP families, each address is its own owner, and the IPv4 address is the ID.
type network struct {
	core      Daemon
	resolvers *resolvers // nil without DNS
	known     *knownNetworks
	watcher   *engine.Watcher
	starter   *starter // nil without the plugin
	*access            // adds the methods for access rules

	leases     *leases
	endpoints  *endpointTable
	hostsFiles hostsFiles

	tickets         *storedMap[string] // the record ticketsKey
	implicitDefault bool               // as in Config

	mu       sync.Mutex
	reserved map[netip.Addr]time.Time // when an address without an endpoint was reserved: for a new container, or as the user asked
}

func newNetwork(s Daemon) *network {
	return &network{
		core: s, access: newAccess(s), reserved: map[netip.Addr]time.Time{},
		leases: loadLeases(s, s.Log()), endpoints: loadEndpoints(s.Attachments().List()), hostsFiles: hostsFiles{s},
		tickets: loadMap[string](s, ticketsKey),
	}
}

func (n *network) Subnets() (all, standard netip.Prefix, err error) {
	if n.core.IPAM() == nil {
		return all, standard, core.ErrNoRange
	}
	return n.core.Config().Range, n.core.Config().DefaultSubnet, nil
}

// Subnets6 implements [plugin.Addresses].
func (n *network) Subnets6(ctx context.Context) (all, standard netip.Prefix, err error) {
	if n.core.IPAM6() == nil {
		return all, standard, errors.New("the overlay has no IPv6 addresses to allocate; launch the daemon with --ipv6, or create the network without --ipv6")
	}
	err = n.core.IPAM6().Prime(ctx)
	all, standard = n.core.IPAM6().Prefixes()
	return all, standard, err
}

// hasEndpoint reports whether a container has the address.
func (n *network) hasEndpoint(addr netip.Addr) bool {
	if w, known := n.core.Workload(addr.String()); known || addr.Is4() {
		return known && !w.Unplugged
	}
	return n.core.Ext().Endpoints.InUse(addr)
}

// Allocate implements [plugin.Network]. A container gets its previous address if possible,
// and otherwise an address that no container has had recently.
func (n *network) Allocate(ctx context.Context, container string, subnet, within netip.Prefix) (netip.Addr, error) {
	if !n.core.Pools().Enabled() {
		return netip.Addr{}, core.ErrNoRange
	}
	vacant := slices.DeleteFunc(n.leases.in(subnet), func(l lease) bool { return n.hasEndpoint(l.Addr.Addr()) })
	if container == "" {
		container = n.requester(ctx, subnet, vacant)
	}
	n.core.Ext().WeaveNet.ReserveInUse(ctx)
	addr, err := n.allocate(ctx, within, preference(vacant, container))
	if err != nil {
		return addr, err
	}
	n.leases.granted(netip.PrefixFrom(addr, subnet.Bits()), container)
	return addr, nil
}

func (n *network) allocate(ctx context.Context, within netip.Prefix, p ipam.Preference) (netip.Addr, error) {
	// If the container has stopped while the daemon was down, its address is still allocated during the grace period.
	if within.Contains(p.Want) && n.reclaim(ctx, p.Want) {
		return p.Want, nil
	}
	addrs, err := n.core.Pools().AllocatePreferred(ctx, ipam.Anonymous, within, p)
	if err != nil {
		return netip.Addr{}, core.Reword(err)
	}
	n.reserve(addrs[0].Addr())
	return addrs[0].Addr(), nil
}

// reclaim claims an address that is still allocated for an endpoint without an interface, and reports whether it has succeeded.
func (n *network) reclaim(ctx context.Context, addr netip.Addr) bool {
	id := addr.String()
	held := n.core.Pools().Addresses(id)
	if len(held) == 0 || n.core.Owners().Lookup(id).Kind != overlayip.DockerEndpoint {
		return false
	}
	return n.claim(ctx, held[0]) == nil
}

func (n *network) Claim(ctx context.Context, addr netip.Prefix) error {
	if err := n.claim(ctx, addr); err != nil {
		return err
	}
	n.leases.claimed(addr)
	return nil
}

func (n *network) claim(ctx context.Context, addr netip.Prefix) error {
	if !n.core.Pools().Enabled() {
		return core.ErrNoRange
	}
	if !n.core.Pools().Handles(addr.Addr()) {
		return overlayip.Disabled(addr.Addr(), n.core.Pools().Terms)
	}
	id := addr.Addr().String()
	if n.hasEndpoint(addr.Addr()) || overlayip.Has(n.core.Ext().Foreign, addr.Addr()) || !n.reserve(addr.Addr()) {
		return fmt.Errorf("%w: address %s is already in use on this host", ipam.ErrConflict, addr.Addr())
	}
	_, err := n.core.Pools().Verify(ctx, id) // the address may still be recorded from before a reboot
	if err == nil {
		err = n.core.Ext().WeaveNet.Claim(ctx, id, addr)
	}
	if err != nil {
		n.release(addr.Addr())
	}
	return err
}

// reserve records that Docker has an address, which has no endpoint yet. It returns false if the address is reserved already.
func (n *network) reserve(addr netip.Addr) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if _, known := n.reserved[addr]; known {
		return false
	}
	n.reserved[addr] = time.Now()
	if err := n.core.Owners().SetExternal(addr, false); err != nil {
		n.core.Log().Warn("address owner not stored; the address may leak if Docker crashes", "addr", addr, "err", err)
	}
	return true
}

func (n *network) inTransit(addr netip.Addr) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	since, known := n.reserved[addr]
	return known && time.Since(since) < transit
}

func (n *network) release(addr netip.Addr) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.reserved, addr)
}

// Free frees an address unless an endpoint has it: Docker may release the address of a removed container late, after the daemon
// has released it itself and given it to another container.
func (n *network) Free(ctx context.Context, addr netip.Addr) error {
	id := addr.String()
	unlock, err := n.core.Ext().Endpoints.Lock(ctx, id)
	if err != nil {
		return err
	}
	defer unlock()
	if n.hasEndpoint(addr) {
		return nil
	}
	n.release(addr)
	return n.core.Pools().Free(ctx, id, addr)
}

func (n *network) Connect(ctx context.Context, e plugin.Endpoint) (net.HardwareAddr, error) {
	endpoints := n.core.Ext().Endpoints
	id := e.Address.Addr().String()
	addrs := []netip.Prefix{e.Address}
	if e.Address6.IsValid() {
		addrs = append(addrs, e.Address6)
	}
	for _, addr := range addrs { // Free must wait until the interface exists
		unlock, err := endpoints.Lock(ctx, addr.Addr().String())
		if err != nil {
			return nil, err
		}
		defer unlock()
	}
	if old, known := n.core.Workload(id); known && !old.Unplugged {
		return nil, fmt.Errorf("%w: a container on this host has the address %s", ipam.ErrConflict, id)
	}
	for _, addr := range addrs { // the end of an earlier endpoint may have freed the address since Docker has got it
		if err := n.core.Pools().Claim(ctx, addr.Addr().String(), addr); err != nil {
			return nil, err
		}
	}
	joined, err := n.namedNetwork(e)
	if err != nil {
		return nil, err
	}
	for _, addr := range addrs {
		n.release(addr.Addr())
	}
	port, requested := plugin.HostPort(e.ID), e.MAC
	// A container that was recreated from `docker inspect` may ask for the MAC address of its previous network.
	if joined.Name == "" && n.core.Config().Range.Contains(netmac.Addr(e.MAC)) {
		e.MAC = nil
	}
	mac, err := endpoints.Create(ctx, nodeext.Endpoint{
		ID: id, Port: port, Interface: plugin.ContainerPort(e.ID), MAC: e.MAC, Addresses: addrs, Network: joined.Name, NetworkID: joined.ID,
		AllowAddresses: e.AllowAddresses, Router: e.Router,
	})
	if err != nil {
		return nil, err
	}
	state := endpointState{addr: e.Address.Addr(), joining: true}
	if requested != nil && !bytes.Equal(requested, mac) {
		state.mac = mac
		n.core.Log().Info("requested MAC address replaced: it belongs to another IP address", "attachment", id, "requested", requested.String(), "mac", mac.String())
	}
	n.endpoints.add(port, state)
	n.core.Log().Info("Docker endpoint connected", "attachment", id, "port", port)
	return mac, nil
}

// Join implements [plugin.Endpoints].
func (n *network) Join(ctx context.Context, j plugin.Join) (plugin.Routing, error) {
	routing, err := n.restrict(ctx, j)
	if err != nil {
		return routing, err
	}
	if err := n.chooseRoutes(ctx, j.Endpoint); err != nil {
		return routing, err
	}

	// The container needs its DNS server and its rules for services before its first process starts.
	port := plugin.HostPort(j.Endpoint)
	if n.core.Ext().Endpoints.Locate(port, j.NetNS) {
		n.resolvers.add(j.NetNS)
	}
	n.endpoints.update(port, func(e *endpointState) { e.netns = j.NetNS })
	n.awaitInterface(port, j.NetNS)

	routing.Multicast = n.claimMulticast(j.Endpoint, j.NetNS, j.Multicast)
	return routing, nil
}

func (n *network) Disconnect(ctx context.Context, endpoint string) error {
	port := plugin.HostPort(endpoint)
	n.forgetEndpoint(port)
	id, known := n.core.Ext().Endpoints.OfPort(port)
	if !known {
		return n.core.Host().Detach(ctx, port)
	}
	unlock, err := n.core.Ext().Endpoints.Lock(ctx, id)
	if err != nil {
		return err
	}
	defer unlock()
	att, _ := n.core.Attachments().Get(id)
	if att.Port != port { // it was released or replaced while this call waited
		return n.core.Host().Detach(ctx, port)
	}
	defer n.resolvers.prune(att)
	if overlayip.ParseOwner(id).Kind == overlayip.DockerEndpoint {
		for _, addr := range att.Addresses {
			n.reserve(addr.Addr()) // until Docker releases it
		}
	}
	if err := n.core.Ext().Endpoints.Remove(ctx, id); err != nil {
		return err
	}
	n.core.Log().Info("Docker endpoint removed", "attachment", id, "port", port)
	return nil
}

// Describe implements [engine.Networks]. It ignores endpoints of other networks.
func (n *network) Describe(ctx context.Context, e engine.Endpoint) error {
	id, port, names := e.Address.String(), plugin.HostPort(e.ID), e.Names
	att, _ := n.core.Attachments().Get(id)
	if att.Network != "" {
		names = slices.Concat(names, e.HostNames)
	}
	n.endpoints.update(port, func(state *endpointState) { state.netns = e.NetNS })
	incomplete := errors.Join(n.replaceMAC(port), n.settleMulticast(port, e.NetNS)) // before the names lead clients here
	found, err := n.core.Ext().Endpoints.Describe(ctx, id, port, e.Container, e.NetNS, names)
	if !found || len(att.Addresses) == 0 {
		return err
	}
	n.limitServices(att)
	n.resolvers.describe(port, e)
	return errors.Join(err, incomplete, n.setRoutes(ctx, att, e.Routes, true), device.Announce(e.NetNS, port))
}

// limitServices keeps virtual addresses within the --ip-range of an endpoint's network, because the
// other addresses are for containers with --ip.
func (n *network) limitServices(att api.Attachment) {
	if networks := n.known.of(att); len(networks) > 0 && n.core.Networks() != nil {
		n.core.Networks().SetServiceRange(att.Addresses[0], networks[0].ipRange())
	}
}

// transit is more than the time between the allocation of an address and the creation of its endpoint.
const transit = 30 * time.Second

// Reconcile implements [engine.Networks]. Addresses are lost if Docker or the daemon ends between two calls.
func (n *network) Reconcile(ctx context.Context, inUse []netip.Addr) error {
	var errs []error
	for _, o := range n.core.Pools().Owners() {
		holder := n.core.Owners().Lookup(o.Owner)
		if holder.Kind != overlayip.DockerEndpoint {
			continue
		}
		addr := holder.Addr
		// An attachment that has lost its interface frees only the address that is its ID. The IPv6
		// address of a dual-stack endpoint therefore has to be freed here.
		_, isID := n.core.Attachments().Get(o.Owner)
		switch {
		case isID, n.hasEndpoint(addr), n.inTransit(addr):
		case slices.Contains(inUse, addr):
			n.reserve(addr)
		default:
			n.core.Log().Info("leaked Docker endpoint address freed", "addr", addr)
			errs = append(errs, n.Free(ctx, addr))
		}
	}
	return errors.Join(errs...)
}
