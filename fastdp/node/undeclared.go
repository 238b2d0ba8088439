package node

import (
	"fmt"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/node/internal/extras"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/format/phrase"
)

// undeclaredAddresses returns a problem for each container that has taken an address of the range.
func (n *Node) undeclaredAddresses(conflicts []Conflict) (list []problem.Problem) {
	for _, u := range n.attachments.Extras.Undeclared() {
		att := u.Workload
		name := n.describeOwner(att.ID)
		if att.Container != "" && len(att.Names) > 0 { // the runtime's name for the container, instead of its ID
			name = att.Names[0]
		}

		effect := "so the host drops those packets"
		if !att.Guarded {
			effect = "and can use it only until it restarts"
		}

		addresses := phrase.AndMore(u.Addrs[0].String(), len(u.Addrs))
		p := problem.AddressUndeclared.New(att.ID, "%s has the undeclared address %s, %s", name, addresses, effect)
		p.Warning = !att.Guarded
		p.Remedy = undeclaredRemedy(u, conflicts)
		list = append(list, p)
	}
	return list
}

// undeclaredRemedy says how to declare the addresses in the container's own runtime. A request by any other
// way would give the container a second interface.
func undeclaredRemedy(u extras.Undeclared, conflicts []Conflict) string {
	// A declaration would let the container pose as the owner.
	isTaken := func(c Conflict) bool { return c.Workload == u.Workload.ID && slices.Contains(u.Addrs, c.Addr) }
	if i := slices.IndexFunc(conflicts, isTaken); i >= 0 {
		return fmt.Sprintf("remove %s, which belongs to %s", conflicts[i].Addr, conflicts[i].Owner)
	}

	how := string(nodeext.TermAllowAddresses)
	switch overlayip.ParseOwner(u.Workload.ID).Kind {
	case overlayip.DockerEndpoint:
		how = "create the container again with its endpoint's driver option overweave.allow-address set to"
	case overlayip.Sandbox:
		how = "create the container again with Podman's option allow_address, or the CNI key allowAddress, set to"
	}
	return fmt.Sprintf("remove the address, or %s %s", how, neededAddresses(u))
}

// neededAddresses returns the value for a declaration, which replaces the present list.
func neededAddresses(u extras.Undeclared) string {
	const maxShown = 8
	if len(u.Addrs) > maxShown {
		return fmt.Sprintf("a subnet that covers %s to %s", u.Addrs[0], u.Addrs[len(u.Addrs)-1])
	}

	var texts []string
	for _, p := range u.Workload.AllowAddresses {
		texts = append(texts, p.String())
	}
	for _, addr := range u.Addrs {
		texts = append(texts, addr.String())
	}
	return fmt.Sprintf("%q", strings.Join(texts, " "))
}
