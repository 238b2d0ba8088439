package core

import (
	"cmp"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/dns/dnsserver"
	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/httpapi"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/fastdp/snapshot"
)

// Report returns the complete state of the daemon.
func (s *Services) Report() api.Report {
	return s.ReportOf(api.Query{Sections: snapshot.AllSections(), Attachments: true, Services: true, Names: true})
}

// ReportOf returns the parts of the daemon's state that a query selects.
func (s *Services) ReportOf(q api.Query) api.Report {
	st, c := s.status(q), s.Config
	r := api.Report{
		Version: c.Version, Started: s.started, Outdated: replaced("self"),
		Router: st.Mesh, Switch: st.Switch, NAT: st.NAT, PortMapping: st.PortMapping,
		Bridge: bridgeStatus(st, !c.NoMasquerade), Datapath: st.Datapath, Shortcut: st.Shortcut, Encryption: st.Encryption,
		IPAM: st.IPAM, IPv6: st.IPAM6, IPv6Off: st.IPv6Off, Targets: st.Peers, Presence: st.Presence,
		Routes: st.Routes, RouteConflicts: st.RouteConflicts,
	}
	if st.Networks != nil && len(st.Networks.Networks) > 0 {
		r.Networks = st.Networks
	}
	if s.Names != nil {
		server := cmp.Or(st.Resolver, new(dnsserver.Status)) // a simulated host has the table, but no server
		r.DNS = &api.DNSStatus{Domain: s.Names.Domain(), Upstreams: server.Upstreams, TTL: max(c.DNSTTL, 0), Table: *st.Names, Server: *server}
		if server.Address.IsValid() { // invalid while the server is waiting for a bridge to get an address
			r.DNS.Address = server.Address.String()
		}
	}
	s.addLists(&r, q)

	if q.Problems {
		r.Problems = append([]problem.Problem{}, st.ProblemDetails...) // never nil
		r.Conflicts = problems.Conflicts(st.ProblemDetails)
		r.Workloads = &st.Workloads
		r.Gaps = slices.Clone(c.Gaps)
		for _, hook := range s.Hooks.Report {
			hook(&r)
		}
	}
	return r
}

// status returns the part of the node's status that a query selects.
func (s *Services) status(q api.Query) node.Status {
	sections := q.Sections
	sections.Allocators = q.Allocators || q.Allocation
	st := s.Node.StatusOf(sections)

	if st.IPAM != nil && !q.Allocators {
		st.IPAM.Entries = nil
		st.IPAM.Peers = nil
		st.IPAM.Seeds = nil
	}
	if st.IPAM6 != nil && !q.Allocators {
		st.IPAM6.Peers = nil
	}
	return st
}

// addLists adds the attachments, services and DNS records that a query selects.
func (s *Services) addLists(r *api.Report, q api.Query) {
	attachments, records := s.search(q.Containers)
	if r.Router.Peers == nil {
		r.Router.Peers = s.origins(records)
	}

	r.Attachments = attachments
	if q.Attachments {
		r.Attachments = s.Attachments.List()
	}
	if q.Services && s.Networks != nil {
		r.Services = s.Networks.Services()
	}

	switch {
	case r.DNS == nil:
	case q.Names:
		r.DNS.Entries = s.Names.Entries()
	case q.LocalNames:
		remote := slices.DeleteFunc(records, func(e dns.Entry) bool { return e.Origin == r.Router.Name })
		r.DNS.Entries = append(remote, s.Names.EntriesFrom(r.Router.Name)...)
	default:
		r.DNS.Entries = records
	}
}

// report handles a request for the report.
func (s controlAPI) report(w http.ResponseWriter, r *http.Request) {
	// A query from a later release may ask for a part in a way that this release does not know. The
	// complete report has that part in any case.
	var q api.Query
	if err := decodeBody(strings.NewReader(r.URL.Query().Get(api.QueryParameter)), &q); err != nil {
		httpapi.WriteJSON(w, s.Report())
		return
	}
	httpapi.WriteJSON(w, s.ReportOf(q))
}

// problems returns the problems of the core.
func (s *Services) problems() []problem.Problem {
	return slices.Concat(problems.OfProgram(replaced("self")), problems.OfGaps(s.Config.Gaps))
}

// replaced reports whether the program file of a process no longer exists, or another one has its path.
func replaced(pid string) bool {
	path, err := os.Readlink(filepath.Join("/proc", pid, "exe"))
	return err == nil && strings.HasSuffix(path, " (deleted)")
}

// bridgeStatus describes the actual state of the host.
func bridgeStatus(st node.Status, masquerade bool) api.BridgeStatus {
	h := st.Host
	var warnings []string
	for _, p := range st.ProblemDetails {
		if p.Code == problem.FirewallMayBlock || p.Code == problem.GuardInactive {
			warnings = append(warnings, p.Text)
		}
	}
	return api.BridgeStatus{
		Name: h.Bridge, Mode: string(h.Mode), Port: h.Port, PortNote: h.Fallback, MTU: st.BridgeMTU,
		Addresses: st.Addresses, Trouble: st.AddressTrouble, Repairs: h.Repairs, Faults: h.Faults, Missing: st.Missing,
		GuardDrops: st.GuardDrops,
		Firewall: api.FirewallStatus{
			Exposed: h.Firewall.Exposed, Masquerade: masquerade, Repairs: h.Firewall.Repairs, Trouble: h.Firewall.Warnings, Warnings: warnings,
			Restricted: h.Firewall.Restricted,
			Inbound:    h.Firewall.Inbound,
		},
	}
}

// ready returns why a container that starts now would not get a working network, nil if it would.
func ready(s *Services) error {
	if err := s.Node.Ready(); err != nil {
		return Reword(err)
	}
	for _, hook := range s.Hooks.Ready {
		if err := hook(); err != nil {
			return err
		}
	}
	return nil
}
