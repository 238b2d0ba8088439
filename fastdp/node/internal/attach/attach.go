package attach

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/compose/nodeext"
	"github.com/overweave/overweave/internal/host/namespace"
)

// Options are the parts of a node.Request that are not stored in the record.
type Options struct {
	Subnet netip.Prefix
	MAC    net.HardwareAddr

	DefaultRoute, Resolver, NoMulticastRoute, IngressQdisc bool
	Movable, Incoming, Force                               bool
	NoAddress                                              bool
}

// Attach merges want into the record of an attachment, and applies the result. If a step fails, Attach undoes this
// request and leaves the effects of earlier requests in place.
//
// want holds the fields of a node.Request. want.Entry may be a path that is valid only during the call.
func (m *Manager) Attach(ctx context.Context, want store.Attachment, o Options) (att store.Attachment, err error) {
	ns, unlock, err := m.lockNamespace(ctx, want)
	if err != nil {
		return att, err
	}
	defer unlock()
	if want.ID, err = m.identify(ns, want.ID, want.Keep); err != nil {
		return att, err
	}
	unlockID, err := m.Lock(ctx, want.ID)
	if err != nil {
		return att, err
	}
	defer unlockID()
	handover, err := m.Moves.prepare(ctx, want, o)
	if err != nil {
		return att, err
	}
	att, err = m.attachLocked(ctx, ns, want, o)
	if err != nil {
		return att, errors.Join(err, m.Moves.settle(context.WithoutCancel(ctx), want.ID)) // removes an incoming attachment
	}
	m.Moves.adopt(att, handover)
	if err := m.Moves.commit(ctx, att); err != nil {
		return att, err
	}
	m.Moves.watch(att)
	return att, nil
}

// attachLocked is the part of Attach that concerns only this host.
func (m *Manager) attachLocked(ctx context.Context, ns target, want store.Attachment, o Options) (att store.Attachment, err error) {
	if err := m.recall(ctx, &want, &o); err != nil {
		return att, err
	}
	joined, err := m.Networks.choose(ctx, want.Network, o.Subnet)
	if err != nil {
		return att, err
	}
	want.Network, want.NetworkID = joined.Name, joined.ID
	before, known, err := m.previous(ctx, &ns, want, o)
	if err != nil {
		return att, err
	}
	next := m.merge(before, want, ns)
	if other, taken := m.OfPort(next.Port); taken && other != want.ID {
		return att, fmt.Errorf("%s and %s would have the same interface name on the host; choose another ID with %s", want.ID, other, m.cfg.Terms.Of(nodeext.TermID))
	}
	if err := m.checkRules(before, next); err != nil {
		return att, err
	}
	m.machine.Rules.Forget(ns.Identity)
	defer m.Services.resume(ns.Identity)
	defer m.dropEntry(want)
	att, err = m.change(ctx, before, known, func(c *change) error {
		if next.Pending {
			return c.attachNew(ctx, next, want, o)
		}
		return c.attachAgain(ctx, next, want, o)
	})
	if err == nil {
		att.Entry = ""
		m.cfg.Log.Info("attached", "attachment", att.ID, "addresses", att.Addresses, "names", m.Names.Listed(att))
		m.Names.warnIgnored(att.ID, want.Names)
	}
	return att, err
}

// previous returns the record that a request builds on, and which an undo restores. For a TAP device that exists,
// it sets ns.port.
func (m *Manager) previous(ctx context.Context, ns *target, want store.Attachment, o Options) (before store.Attachment, known bool, err error) {
	before, known = m.Get(want.ID)
	if want.TAP && before.TAP && m.machine.Present(before) {
		ns.port = before.Port
	}
	if known && before.Port != ns.port {
		if before, known, err = m.inherit(ctx, before, len(want.Addresses) > 0 || o.NoAddress); err != nil {
			return before, known, err
		}
	}
	if known && before.NetworkID != want.NetworkID {
		if ns.port != "" {
			return before, known, fmt.Errorf("interface %s of %s %w; name that network, or choose another interface", cmp.Or(ns.iface, ns.port), want.ID, ErrOtherNetwork)
		}
		if err := m.End(ctx, before); err != nil { // the container was restarted, and cannot keep its addresses
			return before, known, err
		}
		before, known = store.Attachment{}, false
	}
	before.ID = want.ID
	if ns.port == "" && !before.Movable() { // the cluster reserves the addresses of a movable workload
		before.Addresses, err = m.reusable(ctx, want.ID, before.Addresses)
	} else if ns.port != "" && !want.TAP && (before.Namespace != ns.Identity || m.machine.Gone(before.Ref())) { // an undo must reach the namespace
		before.Namespace, before.Entry = ns.Identity, ns.Path
	}
	return before, known, err
}

// merge returns the record for a request, except for the fields that complete sets.
func (m *Manager) merge(before, want store.Attachment, ns target) store.Attachment {
	att := before
	att.NetNS, att.Entry, att.Namespace, att.Interface, att.TAP = ns.Path, want.Entry, ns.Identity, ns.iface, want.TAP
	if want.Entry != "" {
		att.NetNS = want.NetNS // this path may serve a later run
	}
	att.Port, att.MTU = cmp.Or(ns.port, hostnet.PortName(m.cfg.Bridge, want.ID)), cmp.Or(before.MTU, m.cfg.MTU)
	att.Network, att.NetworkID, att.Routes = want.Network, want.NetworkID, cmp.Or(want.Routes, before.Routes)
	att.Labels, att.Hairpin, att.Router = mergeLabels(before.Labels, want.Labels), want.Hairpin || before.Hairpin, want.Router || before.Router
	att.AllowFrom, att.AllowTo = cmp.Or(want.AllowFrom, before.AllowFrom), cmp.Or(want.AllowTo, before.AllowTo)
	att.Adopted = false
	att.Pending = ns.port == ""
	if att.Pending && !before.Keep {
		att.MAC = ""
	}
	if att.Pending && !before.Incoming {
		att.Health = want.Health
	}
	if att.Pending {
		att.DHCP, att.Owner, att.Queues = false, 0, 0 // they belong to the previous device
	}
	att.DHCP, att.Owner, att.Queues = want.DHCP || att.DHCP, cmp.Or(want.Owner, att.Owner), cmp.Or(want.Queues, att.Queues)
	return att
}

// dropEntry removes the path that was valid only during a request from the record.
func (m *Manager) dropEntry(want store.Attachment) {
	if att, _ := m.Get(want.ID); want.Entry != "" && att.Entry == want.Entry {
		att.Entry = ""
		m.set(att)
		m.Services.Refresh(att.ID)
	}
}

// attachNew creates an interface, and then asks the hooks, which may need the interface.
func (c *change) attachNew(ctx context.Context, att, want store.Attachment, o Options) (err error) {
	// The record comes first, because it owns the addresses and keeps the network from being removed.
	if err := c.save(att); err != nil {
		return err
	}
	c.current = att
	if att, err = c.m.complete(ctx, att, want, o); err != nil {
		return err
	}
	if err := checkUnchanged(c.original, att); err != nil {
		return err
	}
	c.m.Moves.unwatch(att.Port) // another program may have removed the previous device
	if err := c.apply(ctx, att, &o); err != nil {
		return err
	}
	c.m.cfg.Hooks.Readdressed()
	if err := c.admit(ctx, c.current); err != nil {
		return err
	}
	att = c.current
	att.Pending = false
	if err = c.apply(ctx, att, nil); err != nil {
		c.current.Pending = true // the interface is still the request's own
	}
	return err
}

// attachAgain asks the hooks before it changes an existing interface. The workload is running, so it could use
// anything that it got while they decide, such as an exemption from the spoof guard.
func (c *change) attachAgain(ctx context.Context, att, want store.Attachment, o Options) (err error) {
	if att, err = c.m.complete(ctx, att, want, o); err != nil {
		return err
	}
	if err := checkUnchanged(c.original, att); err != nil {
		return err
	}
	if added := without(c.m.cfg.Pools.Addresses(att.ID), c.held); len(added) > 0 {
		waiting := c.original
		waiting.Surplus = slices.Concat(waiting.Surplus, added)
		if err := c.save(waiting); err != nil {
			return err
		}
	}
	if err := c.admit(ctx, att); err != nil {
		return err
	}
	return c.apply(ctx, att, &o)
}

// complete adds the requested addresses, gateways, service and names to a record. It allocates the addresses,
// which may take a long time, but does not touch the interface.
func (m *Manager) complete(ctx context.Context, att, want store.Attachment, o Options) (store.Attachment, error) {
	addrs, err := m.requestedAddresses(ctx, att, want.Addresses, o)
	if err != nil {
		return att, err
	}
	if o.Resolver {
		if err := m.Networks.provideResolver(ctx, att); err != nil {
			return att, err
		}
	}
	if o.DefaultRoute {
		v4, v6, err := m.Networks.gateways(ctx, att, addrs)
		if err != nil {
			return att, err
		}
		att.Gateway, att.Gateway6, att.FallbackRoute = cmp.Or(v4, att.Gateway), cmp.Or(v6, att.Gateway6), want.FallbackRoute
	}
	att.Addresses = slices.Clone(att.Addresses) // in the order of their addition
	for _, addr := range addrs {
		if !slices.Contains(att.Addresses, addr) {
			att.Addresses = append(att.Addresses, addr)
		}
	}
	att.Keep = att.Keep || want.Keep // not earlier, or a crash during the first request would leave a kept record
	if att.SharedGateway, err = m.Moves.chooseSharedGateway(ctx, att, o); err != nil {
		return att, err
	}
	if att.Gateway.IsValid() {
		att.Gateway = cmp.Or(m.Moves.sharedGateway(att), att.Gateway)
	}
	if o.Movable && !att.Movable() {
		att.Born = m.Moves.birth(att.ID)
	}
	if want.Service != "" {
		if att.Service, err = m.Services.prepare(ctx, att, want.Service); err != nil {
			return att, err
		}
	}
	names := m.Names.Scoped(att, want.Names)
	if len(names) > 0 { // the request may correct a name that was ignored
		att.Names = m.Names.Listed(att)
	}
	att.Names = mergeNames(att.Names, names)
	if isSandbox(att) && len(names) > 0 {
		att.Names = withFirst(att.Names, names[0])
	}
	return att, nil
}

// inherit handles a container that was restarted with the same ID in a new namespace. The container keeps its
// addresses unless the request names addresses, and loses its names. inherit waits for the kernel to remove the old
// namespace. If another container still shares that namespace, it loses the interface, as it loses Docker's interfaces.
// A kept workload loses nothing.
func (m *Manager) inherit(ctx context.Context, old store.Attachment, ownAddresses bool) (store.Attachment, bool, error) {
	err := m.awaitEnd(ctx, old, machine.TeardownTime)
	if err != nil && ctx.Err() == nil && !old.TAP && m.machine.Gone(namespace.Ref{Path: old.NetNS, Identity: old.Namespace}) {
		err = m.unwire(ctx, old.Port)
	}
	if err != nil {
		return old, true, err
	}
	if ownAddresses && !old.Keep {
		return store.Attachment{}, false, m.End(ctx, old)
	}
	m.Names.Unregister(old.ID)
	old.Sharers = nil
	if !old.Keep {
		old.Names, old.Service, old.Health = nil, "", ""
		old.Gateway, old.Gateway6 = netip.Addr{}, netip.Addr{}
	}
	return old, true, nil
}

// mergeLabels returns the labels of both maps. The values in added take precedence.
func mergeLabels(old, added map[string]string) map[string]string {
	if len(added) == 0 {
		return old
	}
	merged := maps.Collect(maps.All(old))
	maps.Copy(merged, added)
	return merged
}
