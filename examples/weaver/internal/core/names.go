package core

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/host"
	"github.com/overweave/overweave/examples/weaver/internal/iplist"
	"github.com/overweave/overweave/examples/weaver/internal/owner"
	"github.com/overweave/overweave/examples/weaver/internal/rungroup"
	"github.com/overweave/overweave/examples/weaver/internal/targets"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

// nameHold is how long other hosts answer the names of a host whose daemon has ended: longer than a restart takes.
const nameHold = 30 * time.Second

// nameService is the daemon's DNS table and DNS server.
type nameService struct {
	table  *dns.Table        // with DNS disabled, only withdraws the records of the previous run
	server *dnsserver.Server // nil if DNS is disabled
	ttl    time.Duration
}

// openNames builds the name service, and sets s.Names unless DNS is disabled.
func openNames(s *Services) (n *nameService, err error) {
	n = &nameService{ttl: max(s.Config.DNSTTL, 0)}
	if s.Config.NoDNS {
		n.table, err = dns.New(dns.Config{Bus: s.Router, Log: s.Log})
		return n, err
	}
	forwarder := s.Plane.Switch.Forwarder()
	n.table, err = dns.New(dns.Config{
		Bus: s.Router, Domain: s.Config.DNSDomain, Hold: nameHold, Log: s.Log,
		Keep:     func(e dns.Entry) bool { return isNamed(s, e) },
		Suspect:  func(p peer.Name) bool { return !forwarder.Reachable(p) },
		OnChange: func(changed []dns.Entry) { syncStoredNames(s, changed) },
	})
	if err != nil {
		return nil, err
	}
	s.Names, s.Hooks.Report = n.table, append(s.Hooks.Report, n.report)
	n.server, err = openDNSServer(s)
	return n, err
}

func openDNSServer(s *Services) (*dnsserver.Server, error) {
	sockets, err := listenDNS(s)
	if err != nil {
		return nil, err
	}
	allow := s.Config.DNSAllow
	if len(allow) == 0 {
		allow = host.DNSClients(s.Config.Range)
	}
	c := dnsserver.Config{
		Sockets: sockets, Zone: zone{s.Names, s.Targets, s.Router}, Domain: s.Config.DNSDomain, TTL: s.Config.DNSTTL,
		Ranges: []netip.Prefix{s.Config.Range}, ResolvConf: s.Config.ResolvConf, HostResolvers: true,
		Allow: allow, ForwardTimeout: s.Config.DNSForwardTimeout, Log: s.Log,
	}
	if sockets != nil {
		return dnsserver.New(c)
	}
	c.Addresses = func() ([]netip.AddrPort, error) { return bridgeDNSAddresses(s) }
	server, err := dnsserver.New(c)
	s.Host.Maintain("DNS listen addresses", func(context.Context) ([]string, error) { return nil, server.Rebind() })
	return server, err
}

func (n *nameService) start(g *rungroup.Group) {
	g.Service("names", n.table.Run)
	if n.server != nil {
		g.Service("DNS server", n.server.Run)
	}
}

func (n *nameService) report(r *api.Report) {
	st := n.server.Status()
	r.DNS = &api.DNSStatus{
		Domain: n.table.Domain(), Upstreams: st.Upstreams,
		TTL: n.ttl, Table: n.table.Status(), Server: st,
	}
	if st.Address.IsValid() { // invalid while the server is waiting for a bridge to get an address
		r.DNS.Address = st.Address.String()
	}
}

// isNamed reports whether a name that a client has given in a previous run still belongs to a container or to this host, or never did.
func isNamed(s *Services, e dns.Entry) bool {
	if s.Attachments == nil {
		return false
	}
	switch owner.Parse(e.Owner).Kind {
	case owner.External:
		return true
	case owner.Host:
		return iplist.Has(s.HostAddrs.Addresses(), e.Addr)
	}
	return slices.ContainsFunc(s.Attachments.List(), func(att api.Attachment) bool {
		return (e.Owner == att.ID || e.Owner == att.Container) && iplist.Has(att.Addresses, e.Addr)
	})
}

// zone is the names as the DNS server sees them.
type zone struct {
	*dns.Table
	targets *targets.List
	router  *mesh.Router
}

// Ready implements [dnsserver.ReadyZone]. A host without others waits for none.
func (z zone) Ready() bool {
	return z.Table.Ready() || len(z.targets.Current()) == 0 && len(z.router.Members()) == 1
}
