package trace

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/base/dnsalias"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/ipam/network"
)

// chooseBackend returns a backend if to is the name or the virtual address of a service that the sender can
// use, and a description of that service. Otherwise it returns to. The sender translates the address before
// the packet leaves it, so the path is the path to the backend.
func (a *Agent) chooseBackend(from Endpoint, to string, v6 bool) (backend, service string, err error) {
	text := strings.ToLower(strings.TrimSuffix(input.Trim(to), "."))
	addr, _ := netip.ParseAddr(text) // zero for a name
	sender := from.Addr
	if (v6 || addr.Is6()) && from.Addr6.IsValid() {
		sender = from.Addr6
	}
	report := a.Report(api.Query{Networks: true, Services: true})
	targets := []netip.Addr{addr}
	if !addr.IsValid() {
		targets = a.lookup(report, sender, text)
	}
	for _, s := range report.Services {
		if !slices.ContainsFunc(s.Addrs, func(virtual netip.Addr) bool { return slices.Contains(targets, virtual) }) {
			continue
		}
		others := slices.DeleteFunc(slices.Clone(s.Backends), func(b netip.Addr) bool { return b == sender })
		switch {
		case !s.Subnet.Contains(sender) && addr.IsValid():
			return "", "", fmt.Errorf("%s is the address of service %s, which only containers in %s can use", addr, s.Name, s.Subnet)
		case len(s.Backends) == 0:
			return "", "", fmt.Errorf("service %s (%s) has no backend", s.Name, s.Addrs[0])
		case len(others) == 0:
			return "", "", fmt.Errorf("service %s (%s) has no backend other than the sender", s.Name, s.Addrs[0])
		}
		return others[rand.N(len(others))].String(), fmt.Sprintf("%s (%s)", s.Name, s.Addrs[0]), nil
	}
	return to, "", nil
}

// lookup returns the addresses that DNS gives the sender for a name, with or without the domain. It returns
// nil if the sender cannot use any service.
func (a *Agent) lookup(report api.Report, sender netip.Addr, name string) []netip.Addr {
	var subnets []netip.Prefix
	for _, s := range report.Services {
		if s.Subnet.Contains(sender) && !slices.Contains(subnets, s.Subnet) {
			subnets = append(subnets, s.Subnet)
		}
	}
	if len(subnets) == 0 {
		return nil
	}
	table := records{a.Resolve, strings.ToLower(strings.Trim(cmp.Or(report.DNS, new(api.DNSStatus)).Domain, "."))}
	name = dnsalias.Canonical(name, table.domain)
	if !strings.HasSuffix(name, "."+table.domain) {
		name += "." + table.domain
	}
	return network.Resolve(table, cmp.Or(report.Networks, new(network.Status)).Networks, report.Services, name, subnets...)
}

// records adapts Config.Resolve to network.Names.
type records struct {
	resolve func(name string) []netip.Addr // may be nil
	domain  string
}

func (r records) Domain() string                    { return r.domain }
func (r records) Reverse(netip.Addr) (string, bool) { return "", false }

func (r records) Lookup(name string) (addrs []netip.Addr, ok bool) {
	if r.resolve != nil {
		addrs = slices.Clone(r.resolve(name))
	}
	return addrs, len(addrs) > 0
}
