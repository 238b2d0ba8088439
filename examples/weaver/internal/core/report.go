package core

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/problem"
)

// Report returns the complete state of the daemon.
func (s *Services) Report() api.Report {
	r := s.Overview()
	if r.DNS != nil {
		r.DNS.Entries = s.Names.Entries()
	}
	return r
}

// Overview is like Report, but omits the DNS records, of which there may be very many.
func (s *Services) Overview() api.Report {
	st, c := s.Node.Status(), s.Config
	r := api.Report{
		Version: c.Version, Router: st.Mesh, Switch: st.Switch, NAT: st.NAT, PortMapping: st.PortMapping,
		Bridge: bridgeStatus(st, !c.NoMasquerade), Datapath: st.Datapath, Shortcut: st.Shortcut, Encryption: st.Encryption,
		IPAM: st.IPAM, IPv6: st.IPAM6, IPv6Off: st.IPv6Off, Attachments: s.Attachments.List(), Targets: st.Peers, Gaps: slices.Clone(c.Gaps),
		Workloads: &st.Workloads, Presence: st.Presence,
	}
	r.Problems, r.Conflicts = append([]problem.Problem{}, st.ProblemDetails...), problems.Conflicts(st.ProblemDetails) // never nil
	if s.Networks != nil {
		r.Routes, r.RouteConflicts = st.Routes, st.RouteConflicts
		if r.Services = s.Networks.Services(); len(st.Networks.Networks) > 0 {
			r.Networks = st.Networks
		}
	}
	if server := st.Resolver; server != nil {
		r.DNS = &api.DNSStatus{Domain: s.Names.Domain(), Upstreams: server.Upstreams, TTL: max(c.DNSTTL, 0), Table: *st.Names, Server: *server}
		if server.Address.IsValid() { // invalid while the server is waiting for a bridge to get an address
			r.DNS.Address = server.Address.String()
		}
	}
	for _, hook := range s.Hooks.Report {
		hook(&r)
	}
	return r
}

// problems returns the problems of the core.
func (s *Services) problems() []problem.Problem {
	return slices.Concat(problems.OfProgram(replaced("self")), problems.OfGaps(s.Config.Gaps))
}

// reportProcess returns the hook that describes the daemon's process.
func reportProcess(started time.Time) func(*api.Report) {
	return func(r *api.Report) { r.Started, r.Outdated = started, replaced("self") }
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
