package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/node/internal/hostaddr"
	"github.com/overweave/overweave/fastdp/node/internal/movable"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// allIPv6 stands in for the IPv6 range while that is not known yet.
var allIPv6 = netip.PrefixFrom(netip.IPv6Unspecified(), 0)

// checkIPv6 falls back to IPv4 on a host that has IPv6 disabled, so that one configuration can serve all hosts
// of a cluster.
func (b *builder) checkIPv6() error {
	s := &b.settings
	b.ipv6 = b.config.IPv6 || s.IPAM6.Range.IsValid()
	if !b.ipv6 || b.machine.IPv6Enabled() {
		s.Expose = s.Expose && (b.ipv6 || s.IPAM.Universe.IsValid())
		return nil
	}
	const cause = "IPv6 is disabled on this host (sysctl net.ipv6.conf.default.disable_ipv6, or the kernel option ipv6.disable)"
	if !s.IPAM.Universe.IsValid() {
		return fmt.Errorf("%s has only an IPv6 range, but %s", b.options.Terms.Of(nodeext.TermRange), cause)
	}
	b.ipv6, s.IPAM6, b.ipv6Off = false, ipam.BlockConfig{}, cause
	b.log.Warn("containers get IPv4 addresses only", "reason", cause)
	return nil
}

// openAllocations6 opens the file of the IPv6 allocator.
func (b *builder) openAllocations6() error {
	if !b.ipv6 || b.options.Prefix == "" {
		return nil
	}
	file, err := store.OpenAllocations6(b.options.Prefix)
	if err != nil {
		return err
	}
	b.onClose(file.Close)
	b.allocations6 = file
	b.saved6, err = file.Load()
	return err
}

func (b *builder) checkRanges() error {
	v4, v6 := b.settings.IPAM.Universe, b.settings.IPAM6.Range
	used6 := slices.ContainsFunc(b.saved6.Holdings, func(h ipam.Holding) bool { return v6.Contains(h.Addr.Addr()) })
	return cmp.Or(b.checkMembers(v4), b.checkRange(v4, b.saved.Range == v4), b.checkRange(v6, used6))
}

// checkMembers returns an error if a running workload belongs to a named network outside the range. The
// isolation covers only the range, so the default network could exchange frames with that workload.
func (b *builder) checkMembers(r netip.Prefix) error {
	outside := slices.DeleteFunc(slices.Clone(b.found.Known), func(att workload.Record) bool {
		subnet := att.NetworkSubnet()
		return att.IsHost() || !subnet.IsValid() || r.Contains(subnet.Addr()) && r.Bits() <= subnet.Bits()
	})
	running, err := b.machine.Running(outside)
	if err != nil || len(running) == 0 {
		return err
	}
	att, given, previous := running[0], "an empty IPv4 range", "the previous range"
	if r.IsValid() {
		given = "address range " + r.String()
	}
	if b.saved.Range.Contains(att.NetworkSubnet().Addr()) {
		previous += " " + b.saved.Range.String()
	}
	return fmt.Errorf("%s does not contain network %s (%s), so its member %s would lose its isolation; set %s to %s, or stop the network's members first",
		given, att.Network, att.NetworkSubnet(), att.ID, b.options.Terms.Of(nodeext.TermRange), previous)
}

// checkRange returns an error if a range overlaps with a route of the host, because the workloads and the
// route's destinations could not reach each other. If the host has used the range before, it only logs a
// warning: the route may be new, and a host must come back after a reboot. It also refuses ranges whose
// addresses no workload can use.
func (b *builder) checkRange(r netip.Prefix, usedBefore bool) error {
	if !r.IsValid() {
		return nil
	}
	if a := r.Addr(); a.IsLoopback() || a.IsMulticast() {
		return fmt.Errorf("address range %s consists of loopback or multicast addresses; choose another range with %s", r, b.options.Terms.Of(nodeext.TermRange))
	}
	own := []string{b.settings.Host.Bridge} // routes to the devices of this run and of previous runs do not conflict
	for _, p := range b.store.Wiring().Made {
		own = append(own, p.Name)
	}
	for _, att := range b.found.Known {
		if att.IsHost() {
			own = append(own, att.Interface)
		}
	}
	route, err := b.machine.Overlap(r, own...)
	if err != nil || route == "" {
		return err
	}
	connected, err := b.machine.Connected(b.found.Known)
	if err == nil && len(connected) == 0 && !b.settings.AllowOverlap && !usedBefore {
		return fmt.Errorf("address range %s overlaps with a route of this host to %s; choose another range with %s", r, route, b.options.Terms.Of(nodeext.TermRange))
	}
	b.log.Warn("address range overlaps with a route of this host", "range", r, "route", route)
	return err
}

// allocatorConfigs opens the file of the IPv4 allocator, and returns the configurations of both allocators.
func (b *builder) allocatorConfigs() (v4 ipam.Config, v6 *ipam.BlockConfig, err error) {
	running, err := b.machine.Running(b.found.Known)
	if err != nil {
		return v4, nil, err
	}

	// Without the allocator's file, nothing else reserves the addresses of parked workloads.
	holders := slices.Clone(running)
	for _, att := range b.found.Known {
		if b.saved.Peer == 0 && att.Keep && !b.machine.Present(att) {
			holders = append(holders, att)
		}
	}

	kept, err := b.knowsKeptWorkloads()
	if err != nil {
		return v4, nil, err
	}

	v4 = b.settings.IPAM
	v4.Adopt, v4.Replaceable = b.inUse(holders, v4.Universe), isHostOwner
	v4.Kept = v4.Kept || kept
	if v4.Universe.IsValid() && b.options.Prefix != "" {
		if b.allocations, err = store.OpenAllocations(b.options.Prefix, b.imported); err != nil {
			return v4, nil, err
		}
		b.onClose(b.allocations.Close)
		v4.Store = b.store.Watch(b.allocations.BoltStore)
		if err := b.prepareFile(v4.Store, b.saved.Peer, b.saved.Saved.Holdings, running); err != nil {
			return v4, nil, err
		}
	}
	if !b.ipv6 {
		return v4, nil, nil
	}
	v6 = new(b.settings.IPAM6)
	v6.Store, v6.Adopt = b.store.Watch(b.allocations6), b.inUse(running, allIPv6)
	for i, h := range v6.Adopt {
		if overlayip.ParseOwner(h.Owner).Kind == overlayip.DockerEndpoint { // Docker frees each address separately
			v6.Adopt[i].Owner = ipam.Anonymous
		}
	}

	owner6, _ := peer.FromBytes(b.saved6.State) // the state of that allocator is its peer name, or empty
	return v4, v6, b.prepareFile(v6.Store, owner6, b.saved6.Holdings, running)
}

// prepareFile removes what an allocator must not find in its file, which the peer owner has written.
func (b *builder) prepareFile(file ipam.Store, owner peer.Name, holdings []ipam.Holding, running []workload.Record) error {
	if b.imported != nil {
		return nil
	}

	// switchAllocations has set the contents aside. The allocator would keep a second copy, which the
	// operator of a clone could not delete.
	if owner != 0 && owner != b.identity.Name {
		return file.Commit(ipam.Change{Reset: true})
	}

	return b.freeReused(file, holdings, running)
}

// knowsKeptWorkloads reports whether the state file shows a kept workload on any host. Every host stores
// the records of movable workloads, and of the gateways that kept guests share.
func (b *builder) knowsKeptWorkloads() (bool, error) {
	for _, att := range b.found.Known {
		if att.Keep {
			return true, nil
		}
	}

	records, err := b.store.Movables()
	return movable.AnyLive(records), err
}

// freeReused frees the addresses that an allocator's file reserves for absent workloads, although an adopted
// container has them. That happens if the files come from a backup. The container could otherwise not claim
// such an address, and it would be allocated again once the absent workload is released.
func (b *builder) freeReused(file ipam.Store, holdings []ipam.Holding, running []workload.Record) error {
	absent := map[string]bool{}
	for _, att := range b.found.Known {
		absent[att.ID] = true
	}

	adopted := map[netip.Addr]bool{}
	for _, att := range running {
		delete(absent, att.ID)
		if !att.Adopted {
			continue
		}
		for _, p := range att.Addresses {
			adopted[p.Addr()] = true
		}
	}

	var reused []netip.Addr
	for _, h := range holdings {
		if absent[h.Owner] && adopted[h.Addr.Addr()] {
			reused = append(reused, h.Addr.Addr())
		}
	}
	if len(reused) == 0 {
		return nil
	}

	return file.Commit(ipam.Change{Delete: reused})
}

// isHostOwner reports whether an owner is the host itself, in the default network or in a named network.
func isHostOwner(owner string) bool {
	return owner == overlayip.HostID || strings.HasPrefix(owner, overlayip.HostNetworkPrefix)
}

// inUse returns the addresses of the running workloads and of the host, so that they are not allocated again if
// the allocator's file is lost. Workloads that have exited must be left out, because a claim for their addresses
// would make this peer bootstrap an address ring.
func (b *builder) inUse(running []workload.Record, within netip.Prefix) (list []ipam.Holding) {
	for _, att := range running {
		if att.Movable() { // the cluster reserves its addresses
			continue
		}
		for _, addr := range att.Addresses {
			list = append(list, ipam.Holding{Owner: att.ID, Addr: addr})
		}
	}
	for _, addr := range b.found.Foreign {
		if within.Contains(addr.Addr()) {
			list = append(list, ipam.Holding{Owner: ipam.Anonymous, Addr: addr})
		}
	}
	for _, l := range b.leftovers {
		for _, addr := range l.Addresses {
			list = append(list, ipam.Holding{Owner: ipam.Anonymous, Addr: addr})
		}
	}
	for _, addr := range b.hostAddrs.Owned() {
		list = append(list, ipam.Holding{Owner: overlayip.HostID, Addr: addr})
	}
	return list
}

// freeOrphans6 frees the IPv6 addresses of workloads that were detached while the host ran without IPv6.
func (b *builder) freeOrphans6() (err error) {
	if b.pools.V6 == nil {
		return nil
	}
	known := map[string]bool{}
	for _, att := range b.found.Known {
		known[att.ID] = true
	}
	for _, o := range b.pools.V6.Owners() {
		if kind := overlayip.ParseOwner(o.Owner).Kind; !known[o.Owner] && (kind == overlayip.Container || kind == overlayip.Sandbox) {
			err = errors.Join(err, b.pools.V6.FreeAll(context.Background(), o.Owner))
		}
	}
	return err
}

// startRouting applies the host's addresses, with the firewall rules and routes that depend on them.
func (b *builder) startRouting() {
	s := &b.settings
	b.machine.RaiseNeighbourLimits(s.IPAM.Universe, b.log)
	if b.ipv6 {
		b.machine.RaiseNeighbourLimits(allIPv6, b.log)
	}
	routing := hostaddr.Routing{Expose: b.host.Expose, Masquerade: !s.NoMasquerade, Lifted: b.lifted, Workloads: b.unattachedAddresses}
	if b.machine.Underlay == nil { // a simulated host has no routing table
		routing.Underlay = (&hostaddr.Underlay{
			Bridge: s.Host.Bridge, Targets: b.targets.Current, Router: b.engines.Router, ResolvConf: s.Resolver.ResolvConf,
		}).Find
	}
	if s.NoMasqueradeLocal {
		routing.Local = func() []netip.Addr { return localAddresses(b.attachments.List(), b.pools) }
		b.host.Maintain("local addresses", func(context.Context) ([]string, error) { return nil, b.hostAddrs.Refresh() })
	}
	if b.routes != nil {
		routing.Routes = b.routes.Firewall
	}
	b.hostAddrs.Start(routing)
}

// localAddresses returns the addresses of the workloads on this host. It includes allocated addresses without an
// attachment, because a daemon in a container does not see the pods that Weave Net has attached.
func localAddresses(attached []workload.Record, pools overlayip.Pools) (list []netip.Addr) {
	listed := map[netip.Addr]bool{}
	for _, att := range attached {
		if att.Phase == workload.Incoming {
			continue
		}
		for _, addr := range att.Addresses {
			list, listed[addr.Addr()] = append(list, addr.Addr()), true
		}
	}
	for _, o := range pools.Owners() {
		for _, addr := range o.Addrs {
			if overlayip.ParseOwner(o.Owner).Kind != overlayip.Host && !movable.IsHolder(o.Owner) && !listed[addr.Addr()] {
				list = append(list, addr.Addr())
			}
		}
	}
	return list
}
