package declared

import (
	"errors"
	"fmt"
	"net/netip"
	"sort"
	"strings"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/fastdp/node/backup"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/ipam/network"
)

func invalid(path, format string, args ...any) error {
	return &backup.FieldError{Path: path, Reason: fmt.Sprintf(format, args...)}
}

func covers(outer, inner netip.Prefix) bool {
	return outer.Contains(inner.Addr()) && outer.Bits() <= inner.Bits()
}

// check returns the first mistake in any part of a backup. It needs no other hosts.
func (m *Manager) check(c backup.Cluster) error {
	if err := c.Check(); err != nil {
		return err
	}
	if err := m.checkSettings(c); err != nil {
		return err
	}

	for i, h := range c.Hosts {
		if err := m.checkPart(fmt.Sprintf("hosts[%d]", i), h); err != nil {
			return err
		}
	}
	return nil
}

// checkSettings compares the backup with the settings of the features that this host uses.
func (m *Manager) checkSettings(c backup.Cluster) error {
	sameDomain := c.Domain == "" || strings.EqualFold(strings.Trim(c.Domain, "."), m.cfg.Domain)
	if m.cfg.DNS.Table != nil && !sameDomain {
		return invalid("domain", "this host has the DNS domain %s; give it the domain %s, or replace the domain throughout the backup", m.cfg.Domain, c.Domain)
	}

	if !m.cfg.Range.IsValid() {
		return nil
	}
	if c.Range.IsValid() && !covers(m.cfg.Range, c.Range) {
		return invalid("range", "this host has the range %s; set %s to %s", m.cfg.Range, m.cfg.Terms.Of(nodeext.TermRange), c.Range)
	}
	for i, n := range c.Networks {
		if !covers(m.cfg.Range, n.Subnet) {
			return invalid(fmt.Sprintf("networks[%d].subnet", i), "%s is not in this host's range %s", n.Subnet, m.cfg.Range)
		}
	}
	return nil
}

func (m *Manager) checkPart(path string, h backup.Host) error {
	if err := m.checkRoutes(path+".routes", h.Routes); err != nil {
		return err
	}

	for i, n := range h.Names {
		if err := m.checkName(n); err != nil {
			return invalid(fmt.Sprintf("%s.names[%d].name", path, i), "%v", err)
		}
	}

	for i, w := range h.Workloads {
		if key, err := m.checkWorkload(w); err != nil {
			return invalid(fmt.Sprintf("%s.workloads[%d].%s", path, i, key), "%v", err)
		}
	}
	return nil
}

// checkRoutes returns an error for the first route that a gateway without other routes would refuse.
func (m *Manager) checkRoutes(path string, routes []backup.Route) error {
	if m.cfg.Networks == nil {
		return nil
	}

	var offers []network.Offer
	for _, r := range routes {
		offers = append(offers, offerOf(r, r.Network)) // the network may have no ID yet
	}

	// Once a route is refused, so is every longer list.
	checkUpTo := func(i int) error { return m.cfg.Networks.CheckOffers(offers[:i+1]) }
	first := sort.Search(len(offers), func(i int) bool { return checkUpTo(i) != nil })
	if first < len(offers) {
		return invalid(fmt.Sprintf("%s[%d]", path, first), "%v", checkUpTo(first))
	}
	return nil
}

func (m *Manager) checkName(n backup.Name) error {
	if err := m.checkDomain(n.Name); err != nil || m.cfg.DNS.Table == nil {
		return err
	}

	// An IPv6 address that only this host cannot register is no mistake, because it may be in another part.
	err := m.cfg.DNS.Table.Check(m.fullName(n.Name), n.Owner, n.Address)
	if errors.Is(err, dns.ErrNotIPv4) {
		return nil
	}
	return err
}

func (m *Manager) checkDomain(name string) error {
	if m.cfg.DNS.Table != nil && !strings.HasSuffix("."+m.fullName(name), "."+m.cfg.Domain) {
		return fmt.Errorf("%s is not in the domain %s", name, m.cfg.Domain)
	}
	return nil
}

// checkWorkload returns the JSON key and the error of an invalid field.
func (m *Manager) checkWorkload(w backup.Workload) (key string, err error) {
	if key, err := m.cfg.CheckWorkload(w); err != nil {
		return key, err
	}
	if w.Service != "" {
		if err := m.checkDomain(w.Service); err != nil {
			return "service", err
		}
	}

	// A list that only this host cannot enforce is no mistake, because it may be in another part.
	isMistake := func(err error) bool { return err != nil && !errors.Is(err, machine.ErrUnsupported) }
	both := m.attachmentOf(w)
	inbound := both
	inbound.AllowTo = nil
	if err := m.cfg.Rules.Check(inbound); isMistake(err) {
		return "allowFrom", err
	}
	if err := m.cfg.Rules.Check(both); isMistake(err) {
		return "allowTo", err
	}
	return "", nil
}

func offerOf(r backup.Route, networkID string) network.Offer {
	return network.Offer{Prefix: r.Prefix, NetworkID: networkID, NoMasquerade: r.NoMasquerade, Inbound: r.Inbound}
}
