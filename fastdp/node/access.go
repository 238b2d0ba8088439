package node

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/internal/hosts"
	"github.com/overweave/overweave/fastdp/node/internal/rules"
	"github.com/overweave/overweave/fastdp/node/internal/settings"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
)

// Decide returns the verdict of the access rules of this host's workloads on a new connection. Each
// host knows only the rules of its own workloads, so ask the hosts at both ends. For a service,
// pass the address of a backend.
//
// Decide also denies a connection to this host from a named network in which it is not exposed; see
// [Node.ExposeNetwork]. The decision then has the ID from [Node.HostInterfaces].
func (n *Node) Decide(c allow.Connection) allow.Decision {
	d := n.rules.Decide(c)
	if d.Denied {
		return d
	}
	return cmp.Or(n.decideForHost(c), d)
}

// checkLists returns copies of a workload's lists in canonical form.
func checkLists(from, to *allow.List) (_, _ *allow.List, err error) {
	check := func(field string, list *allow.List) (valid *allow.List) {
		if list == nil || err != nil {
			return nil
		}
		text, failed := list.MarshalText()
		if failed == nil {
			valid, failed = allow.Parse(string(text))
		}
		if failed != nil {
			err = fmt.Errorf("%s: %w", field, failed)
		}
		return valid
	}
	from, to = check("AllowFrom", from), check("AllowTo", to)
	return from, to, err
}

func cloneList(list *allow.List) *allow.List {
	if list == nil {
		return nil
	}
	return &allow.List{Rules: slices.Clone(list.Rules), Refuse: list.Refuse}
}

// buildRules loads the access rules of the running workloads.
func (b *builder) buildRules() error {
	n, s := b.Node, &b.settings
	running, err := b.machine.Connected(b.found.Known)
	if err != nil {
		return err
	}

	// A hypervisor may recreate a missing device at any time, and put it on our bridge. If a user has
	// parked the guest, however, the device has been given back, and its name may belong to another guest.
	for _, att := range b.found.Known {
		released := att.Health == nodeext.Exited
		if att.Existing && att.Phase.Forwards() && !released && !b.machine.Present(att) {
			running = append(running, att)
		}
	}

	// A guest without a record may have had lists, and must then stay cut off.
	for _, port := range b.found.Strays.Ports {
		running = append(running, workload.Record{
			ID:       port,
			Phase:    workload.Running,
			Identity: workload.Identity{TAP: true},
			Device:   workload.Device{Port: port},
		})
	}

	n.hosts = hosts.New(hosts.Config{
		Machine: b.machine, Router: b.engines.Router, Store: b.store, Subnets: n.workloadSubnets, Mapped: n.mappedAddress, Log: b.log,
		Announced: func() *settings.Peers { return n.announced },
		Changed:   func() { n.rules.ClusterChanged() },
	})
	c := rules.Config{
		Machine: b.machine, Store: b.store, Host: b.host, Log: b.log, Bypassed: b.host.Status().Mode == hostnet.ModeFastdp,
		Running: slices.DeleteFunc(running, func(att workload.Record) bool { return att.Phase == workload.Pending }),
		Bus:     b.engines.Router, Names: b.dns.Table, NamesReady: b.dns.Ready, Domain: strings.ToLower(strings.Trim(s.Resolver.Domain, ".")),
		MinAnswerLifetime: cmp.Or(s.MinAnswerLifetime, defaultAnswerLifetime),
		HasPort: func(port string) bool {
			_, known := n.attachments.OfPort(port)
			return known
		},
		Subnets: n.workloadSubnets, Range6: b.pools.Range6, Cluster: n.clusterPrefixes,
		IsInside: func(addr netip.Addr) bool {
			return n.dns.IsLocal(addr) || slices.ContainsFunc(n.workloadSubnets(), func(p netip.Prefix) bool { return p.Contains(addr) }) || n.hosts.Has(addr)
		},
		LeaveShortcut: func(ctx context.Context) {
			if n.tunnels.Shortcut != nil {
				n.tunnels.Shortcut.Refresh(context.WithoutCancel(ctx))
			}
		},
	}
	for _, att := range b.found.Known {
		if att.Keep {
			c.Kept = append(c.Kept, att.Port)
		}
	}

	n.rules = rules.New(c)
	b.onClose(n.rules.Close)
	return nil
}

// clusterPrefixes returns the addresses of the cluster's hosts, this host's LAN, the overlay and the subnets behind its routes.
func (n *Node) clusterPrefixes() []netip.Prefix {
	list := slices.Concat(n.hosts.Prefixes(), n.workloadSubnets(), []netip.Prefix{n.settings.IPAM.Universe, n.pools.Range6()})
	for _, r := range n.engines.Networks.Routes() {
		if r.Prefix.Bits() > 0 { // an exit route leads to the internet
			list = append(list, r.Prefix)
		}
	}
	return list
}

// mappedAddress returns the address at which a NAT gateway forwards the overlay's port to this host, or zero.
func (n *Node) mappedAddress() netip.Addr {
	if n.engines.Mapper == nil {
		return netip.Addr{}
	}
	return n.engines.Mapper.Status().External.Addr()
}

// isRestricted reports whether the workload at a port has access rules.
func (n *Node) isRestricted(port string) bool {
	id, _ := n.attachments.OfPort(port)
	att, _ := n.attachments.Get(id)
	return att.Restricted()
}

// deniedHook combines the hooks for denied packets. Without such hooks it returns nil, so that the
// node does not read the kernel's log of denied packets.
func (n *Node) deniedHook() func(allow.Denial) {
	hooks := slices.DeleteFunc(slices.Clone(n.hooks), func(h Hooks) bool { return h.Denied == nil })
	if len(hooks) == 0 {
		return nil
	}
	return func(d allow.Denial) {
		for _, h := range hooks {
			h.Denied(d)
		}
	}
}
