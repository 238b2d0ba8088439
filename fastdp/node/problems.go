package node

import (
	"cmp"
	"slices"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/fastdp/node/internal/conflicts"
	"github.com/overweave/overweave/fastdp/node/internal/diagnose"
	"github.com/overweave/overweave/fastdp/node/internal/services"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/fastdp/node/problem"
)

// problems returns the problems of all parts of the node, and the problems that hooks add. blocking and
// firewallWarnings are the results of checkWorkloads.
func (n *Node) problems(st *Status, attachments []workload.Record, routeConflicts []services.RouteConflict, blocking, firewallWarnings []firewall.Trouble) []problem.Problem {
	s := &diagnose.Snapshot{
		Mesh: st.Mesh, PortMapping: st.PortMapping, Datapath: st.Datapath, Encryption: st.Encryption,
		IPAM: st.IPAM, IPAM6: st.IPAM6, Networks: st.Networks, AddressTrouble: n.hostAddrs.Trouble(), IPv6Off: st.IPv6Off,
		DiskTrouble: n.store.Trouble(), Member: n.engines.Router.Member,
		Faults: slices.Concat(st.Host.Problems, st.Host.Faults), Firewall: blocking, FirewallWarnings: firewallWarnings,
	}
	for _, att := range attachments {
		s.Workloads = append(s.Workloads, diagnose.Workload{
			Name: cmp.Or(podName(att), att.ID), Network: att.Network, Addresses: att.Addresses, Missing: slices.Contains(st.Missing, att.ID),
			DefaultSubnet: n.changes.FormerSubnet(att),
		})
	}
	list := slices.Concat(
		n.conflicts.Problems(s, n.extraAddressProblems(st)),
		n.undeclaredAddresses(st.Conflicts),
		s.Problems(),
		diagnose.SecurityLevel(st.Mesh, diagnose.Leeway{Lab: n.lab, WorkloadPeers: n.settings.AllowWorkloadPeers}),
		problem.GuardInactive.NewEach(st.Host.Unguarded, st.Host.Unfiltered, st.Host.Unbacked),
		n.changes.Problems(st.Mesh, st.IPAM), n.announced.Problems(),
		n.identity.Problems(attachments, n.pools),
		n.shortcutProblems(st),
		n.attachments.Problems(attachments),
		n.attachments.ChangedMACs(attachments, n.describeOwner),
		n.routeProblems(st),
		n.refusalProblems(st),
		unusedRoutes(routeConflicts),
		missingExits(st.Routes, attachments),
		n.attachments.Names.Problems(attachments),
		n.attachments.Directory.Problems(attachments),
		n.dns.Problems(),
		n.refusedMembers(st.Host.Firewall.RefusedMembers),
		n.quotaProblems(),
		n.rules.Problems(n.announced.Unguarded),
	)
	list = slices.DeleteFunc(list, diagnose.IsStarting)

	for i := range list {
		list[i].Remedy = n.terms.Reword(list[i].Remedy)
	}
	for _, h := range n.hooks {
		if h.Problems != nil {
			list = append(list, h.Problems()...)
		}
	}
	return list
}

// extraAddressProblems describes st.Conflicts.
func (n *Node) extraAddressProblems(st *Status) (list []problem.Problem) {
	for _, c := range st.Conflicts {
		p := problem.AddressConflict.NewConflict(c.Addr.String(), c.Workload+" on "+n.settings.Mesh.Nickname, c.Owner)
		p.Remedy = c.Workload + " added the address to its interface by itself; remove it there"
		list = append(list, p)
	}
	return list
}

// shortcutProblems reports a shortcut that is not in use, but only if a mode was chosen. By default, the node
// uses the shortcut where it can.
func (n *Node) shortcutProblems(st *Status) []problem.Problem {
	c := n.settings.Shortcut
	switch chosen := c.UseIPStack || c.Encapsulate || c.Decapsulate; {
	case !chosen || n.settings.NoShortcut || st.Shortcut != nil && st.Shortcut.Active:
		return nil
	case st.Shortcut == nil:
		return []problem.Problem{problem.ShortcutInactive.New("", "the shortcut is not in use: it needs mode %s, not %s", hostnet.ModeBridgedVXLAN, st.Host.Mode)}
	}
	return []problem.Problem{problem.ShortcutInactive.New("", "the shortcut is not in use: %s", st.Shortcut.Reason)}
}

// buildConflicts builds the monitor that finds addresses with two owners.
func (b *builder) buildConflicts() (err error) {
	n := b.Node
	c := conflicts.Config{
		Bus: n.engines.Router, IPAM: n.engines.IPAM, Range: n.settings.IPAM.Universe, Self: n.identity.Name,
		Describe: n.describeOwner, Log: n.log,
		Exited: func(id string) bool {
			att, known := n.attachments.Get(id)
			reserved := att.Keep && !att.Movable() // package movable reports the conflicts of its workloads
			return known && !reserved && !n.machine.Present(att)
		},
	}
	if host := n.Parts().Host; host != nil { // a simulated host sends no frames
		c.Interfaces = conflicts.Interfaces(n.settings.Host.Bridge, n.hostAddrs.Addresses, n.attachments.Table, host.ContainerAddresses)
	}
	n.conflicts, err = conflicts.New(c)
	return err
}

// describeOwner returns the name by which an operator knows the owner of an address.
func (n *Node) describeOwner(id string) string {
	att, _ := n.attachments.Get(id)
	switch o := overlayip.ParseOwner(id); {
	case id == "":
		return ""
	case o.Kind == overlayip.Host:
		return "the daemon"
	case podName(att) != "":
		return "pod " + podName(att)
	default:
		return cmp.Or(att.Container, o.Container)
	}
}

// podName returns "namespace/name" if the attachment belongs to a pod, and otherwise "".
func podName(att workload.Record) string {
	if name, ok := att.Labels[nodeext.LabelPodName]; ok {
		return att.Labels[nodeext.LabelPodNamespace] + "/" + name
	}
	return ""
}
