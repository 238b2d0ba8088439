// Package inspect gathers what the daemon and the kernel know about one container of this host.
package inspect

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/match"
	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/ipam/network"
)

// Request names the container to inspect.
type Request struct {
	Container string `json:"container"`
}

// Result describes a container.
type Result struct {
	Container  string      `json:"container"` // NAMESPACE/POD, or the container's ID
	Host       string      `json:"host"`
	Interfaces []Interface `json:"interfaces"`
	// Routes are the routes in the container's namespace, including the routes via other networks.
	Routes   []Route   `json:"routes,omitempty"`
	Policies *Policies `json:"policies,omitempty"` // nil unless the container is a pod and policies are enforced
	// Problems lists faults of the container, and the parts of the result that could not be read.
	Problems []string `json:"problems,omitempty"`
}

// Interface is an interface on the overlay. Its Names are the current DNS records of its addresses.
type Interface struct {
	api.Attachment
	State    string            `json:"state"`              // "up", "down" or "missing"
	Services []network.Service `json:"services,omitempty"` // of which it is a backend
	// Datapath lists the kernel's FDB entries, eBPF programs and Open vSwitch flows for the interface.
	Datapath []string `json:"datapath,omitempty"`
	Sent     Counter  `json:"sent"`
	Received Counter  `json:"received"`
}

// Counter counts one direction of an interface's traffic, from the container's point of view.
type Counter struct {
	Packets uint64 `json:"packets"`
	Bytes   uint64 `json:"bytes"`
	Dropped uint64 `json:"dropped"`
}

// Route is an entry of a routing table.
type Route struct {
	Destination string `json:"destination"`
	Type        string `json:"type,omitempty"` // such as "unreachable"; empty for a unicast route
	Gateway     string `json:"gateway,omitempty"`
	GatewayHost string `json:"gatewayHost,omitempty"` // for a route to the network behind a host
	Interface   string `json:"interface,omitempty"`
	Metric      int    `json:"metric,omitempty"`
	Table       int    `json:"table,omitempty"` // zero for the main table
}

// Policies names the network policies that select a pod, in the order of their evaluation.
type Policies struct {
	Ingress []string `json:"ingress,omitempty"`
	Egress  []string `json:"egress,omitempty"`
}

// Query selects what [Container] needs for a request.
func Query(r Request) api.Query {
	q := match.Query(input.Trim(r.Container))
	q.Sections = snapshot.Sections{Connections: true, Routes: true, Problems: true}
	q.Services = true
	return q
}

// Container describes the container that a request names. It must run in the daemon's network namespace.
// The enforcer may be nil.
func Container(ctx context.Context, r Request, report api.Report, enforcer *enforce.Enforcer) (Result, error) {
	found, err := match.Container(report, input.Trim(r.Container))
	if err != nil {
		return Result{}, err
	}
	attachments := match.Interfaces(report, found[0])
	// A network that the container has left keeps its attachment for the grace period.
	if current := slices.DeleteFunc(slices.Clone(attachments), func(att api.Attachment) bool { return att.Health == api.Exited }); len(current) > 0 {
		attachments = current
	}
	first := attachments[0]
	result := Result{Container: match.ContainerID(first), Host: report.Router.Nickname}
	if first.Pod != nil {
		result.Container, result.Policies = first.Pod.String(), policiesOf(*first.Pod, enforcer)
	}
	for _, att := range attachments {
		att.Names = namesOf(report, att)
		result.Interfaces = append(result.Interfaces, Interface{Attachment: att, Services: servicesOf(report, att)})
		for _, c := range report.Conflicts {
			if addr, err := netip.ParseAddr(c.Subject); err == nil && overlayip.Has(att.Addresses, addr) {
				result.Problems = append(result.Problems, fmt.Sprintf("%s is used by both %s and %s", addr, c.Owners[0], c.Owners[1]))
			}
		}
	}
	result.readKernel(ctx, report)
	result.explainRoutes(report)
	return result, nil
}

// explainRoutes names the gateways of the cluster's routes, and reports the routes that the container cannot use.
func (r *Result) explainRoutes(report api.Report) {
	for i, installed := range r.Routes {
		for _, route := range report.Routes {
			if installed.Destination == route.Prefix.String() && installed.Gateway == route.Via.Addr().String() {
				r.Routes[i].GatewayHost = route.Gateways[0].Nickname
			}
		}
	}
	for _, conflict := range report.RouteConflicts {
		for _, i := range r.Interfaces {
			if text, ok := strings.CutPrefix(conflict, i.ID+": "); ok {
				r.Problems = append(r.Problems, text)
			}
		}
	}
}

// namesOf returns the DNS names of an attachment's addresses, including names that were added later.
func namesOf(report api.Report, att api.Attachment) (names []string) {
	if report.DNS == nil {
		return nil
	}
	for _, e := range report.DNS.Entries {
		if e.Live() && overlayip.Has(att.Addresses, e.Addr) {
			names = append(names, strings.TrimSuffix(e.Hostname, "."))
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func servicesOf(report api.Report, att api.Attachment) (list []network.Service) {
	for _, s := range report.Services {
		if hasAny(att, s.Backends) || hasAny(att, s.Standby) {
			list = append(list, s)
		}
	}
	return list
}

func hasAny(att api.Attachment, addrs []netip.Addr) bool {
	return slices.ContainsFunc(addrs, func(addr netip.Addr) bool { return overlayip.Has(att.Addresses, addr) })
}

func policiesOf(pod api.Pod, enforcer *enforce.Enforcer) (p *Policies) {
	if enforcer == nil {
		return nil
	}
	enforcer.View(func(s *policy.State) {
		names := func(dir policy.Direction) (list []string) {
			for _, name := range s.Selecting(policy.NamespacedName{Namespace: pod.Namespace, Name: pod.Name}, dir) {
				list = append(list, name.String())
			}
			return list
		}
		p = &Policies{Ingress: names(policy.Ingress), Egress: names(policy.Egress)}
	})
	return p
}
