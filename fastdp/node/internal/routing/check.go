package routing

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"
	"sync"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/ipam/network"
)

// A checker holds what one check has read from the host and from the registry.
type checker struct {
	*Manager
	host   device.HostRouting
	routes []network.Route
	local  func() ([]netip.Prefix, error) // Machine.LocalSubnets, which lists all devices and is rarely needed
}

// An assessment is the state of one route, before the neighbours have been considered.
type assessment struct {
	offer network.Offer
	hops  []device.NextHop
}

// check finds out which routes the host can serve, and announces the result. The caller holds mu.
func (m *Manager) check() error {
	m.closeSubnets()
	c := checker{Manager: m, routes: m.cfg.Registry.Routes(), local: sync.OnceValues(m.cfg.Machine.LocalSubnets)}
	if len(m.records) > 0 {
		var err error
		if c.host, err = m.cfg.Attachments.HostRouting(); err != nil {
			return err
		}
	}
	var records []record
	var list []assessment
	for _, r := range m.records {
		if m.isRemoved(r.NetworkID) {
			continue
		}
		if m.cfg.Registry.CheckOffers([]network.Offer{r.Offer}) != nil { // the overlay's range has changed
			records = append(records, r)
			continue
		}
		a, err := c.assess(&r)
		if err != nil {
			return err
		}
		records, list = append(records, r), append(list, a)
	}
	errLinks := c.monitorLinks(list)
	var offers []network.Offer
	for _, a := range list {
		offers = append(offers, c.conclude(a))
	}
	m.offers = offers
	m.setRecords(records)
	return errors.Join(errLinks, m.cfg.Registry.SetOffers(offers))
}

// assess asks the kernel how it would forward the packets of a route, and updates the route's record.
func (c checker) assess(r *record) (a assessment, err error) {
	o := r.Offer
	var iface string
	switch o.Via, iface = c.address(o); {
	case c.cfg.Machine.NoNFTables != nil: // the route was added under another kernel
		o.Problem = "the kernel has no nftables"
	case !o.Via.IsValid():
		o.Problem = "no address in the network"
	case o.Prefix.Addr().Is4() && !c.host.Forwarding:
		o.Problem = "IP forwarding is off (net.ipv4.ip_forward=0)"
	case o.Prefix.Addr().Is6() && !c.host.Forwarding6:
		o.Problem = "IP forwarding is off (net.ipv6.conf.all.forwarding=0)"
	}
	var from device.Ingress // the kernel rejects the lookup of a packet that it would not forward
	if o.Problem == "" {
		from = device.Ingress{Device: iface, Source: memberOf(o.Via)}
	}
	selected, err := c.host.RoutesTo(from, o.Prefix)
	if err != nil {
		return a, err
	}
	now, hops, err := reachOf(o.Prefix, selected, c.local)
	if err != nil {
		return a, err
	}
	r.advance(now, c.host.Routes)
	problem, doubt := now.compare(r.Best)
	o.Problem = cmp.Or(o.Problem, problem)
	if o.Problem != "" {
		return assessment{offer: o}, nil
	}
	o.Doubt = doubt
	if i := slices.IndexFunc(hops, func(hop device.NextHop) bool { return hop.Own.IsValid() }); i >= 0 {
		o.LANAddr = hops[i].Own
	}
	return assessment{o, hops}, nil
}

// memberOf returns an address that another member of the host's subnet could have.
func memberOf(own netip.Prefix) netip.Addr {
	if next := own.Addr().Next(); own.Contains(next.Next()) { // the last address is for broadcasts
		return next
	}
	return own.Addr().Prev()
}

// gateways returns the other gateways of a route, and reports whether this host is the active gateway.
func (c checker) gateways(o network.Offer) (others []network.Gateway, active bool) {
	i := slices.IndexFunc(c.routes, func(r network.Route) bool { return r.Prefix == o.Prefix && r.NetworkID == o.NetworkID })
	if i < 0 {
		return nil, false
	}
	self := func(g network.Gateway) bool { return g.Peer == c.cfg.Self }
	return slices.DeleteFunc(slices.Clone(c.routes[i].Gateways), self), self(c.routes[i].Gateways[0])
}

// conclude returns the offer to announce.
//
// A gateway in doubt reports a problem only while another gateway is free of doubt. The route therefore keeps its
// last gateway, and all peers agree on the active gateway without having to know about doubts.
func (c checker) conclude(a assessment) network.Offer {
	o := a.offer
	yield := o.Doubt != ""
	if silent, conclusive := c.silence(a.hops); conclusive {
		o.Doubt, yield = "no neighbour responds on the link to the subnet", true
	} else if silent && !yield {
		o.Doubt = "no neighbour responds on the link to the subnet (one dead machine could explain that)"
	}
	others, _ := c.gateways(o)
	if yield && slices.ContainsFunc(others, func(g network.Gateway) bool { return g.Problem == "" && g.Doubt == "" }) {
		o.Problem = o.Doubt
	}
	switch {
	case slices.Contains(c.offers, o):
	case o.Problem != "":
		c.cfg.Log.Warn("this host cannot serve a route", "route", o.Prefix, "reason", o.Problem)
	case o.Doubt != "":
		c.cfg.Log.Warn("this host may have lost a subnet", "route", o.Prefix, "reason", o.Doubt)
	}
	return o
}
