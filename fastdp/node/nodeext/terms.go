package nodeext

import (
	"cmp"
	"maps"
	"slices"
	"strings"
)

// A Term is the phrase with which the errors of a node refer to one of its settings or methods.
type Term string

// The terms, as the users of package node see them.
const (
	TermDir            Term = "Config.Dir"
	TermRange          Term = "Config.Range"
	TermEnableIPv6     Term = "set Config.IPv6"
	TermID             Term = "Request.ID"
	TermListen         Term = "Settings.Mesh.Listen"
	TermSetName        Term = "set Settings.Mesh.Name to"
	TermMinSecurity    Term = "set Settings.Mesh.MinSecurity to"
	TermTrustedSubnets Term = "Settings.Mesh.TrustedSubnets"
	TermWorkloadPeers  Term = "Settings.AllowWorkloadPeers"
	TermOverlays       Term = "Settings.Overlays"
	TermUplinkRate     Term = "Settings.UplinkRate"
	TermResolverAddr   Term = "Settings.ResolverAddr, or set Settings.NoDNS"
	TermResolverAllow  Term = "Settings.Resolver.Allow"
	TermExpose         Term = "set Settings.Expose, or request no default route"
	TermExposeNetwork  Term = "call Node.ExposeNetwork for"
	TermDefaultSubnet  Term = "Settings.IPAM.DefaultSubnet, or request no default route"
	TermCreateNetwork  Term = "Parts.Networks.Create"
	TermLeave          Term = "Node.Leave"
	TermMovable        Term = "Request.Movable"
	TermIncoming       Term = "Request.Incoming"
	TermForce          Term = "Request.Force"
	TermAllowAddresses Term = "attach the workload again with Request.AllowAddresses set to"
	TermBackupHost     Term = "backup.Options.Host"
	TermAlone          Term = "backup.Options.Alone"
	TermRenumber       Term = "backup.Options.RenumberIPv6"
	TermEphemeral      Term = "set Settings.Ephemeral"
	TermPark           Term = "Node.Unplug"
	TermCallReset      Term = "call node.Reset"
	TermReset          Term = "node.Reset"
	TermName           Term = "Settings.Mesh.Name"
	TermForget         Term = "Node.Forget"
	TermTakeOver       Term = "Allocator.TakeOver"
	TermTakeOverPeer   Term = "call Allocator.TakeOver for"
	TermTakeOverAll    Term = "Allocator.TakeOverUnreachable"
	TermRemoveNetwork  Term = "Parts.Networks.Remove"
	TermSpoofGuard     Term = "Settings.Host.SpoofGuard"
	TermAddRoute       Term = "Node.AddRoute"
	TermAddInbound     Term = "Node.AddRoute with NoMasquerade and Inbound"
	TermRestrict       Term = "Node.Restrict"
	TermUnrestrict     Term = "Node.Unrestrict"
	TermShortcut       Term = "Settings.Shortcut"
)

// Terms maps terms to the phrases of a program, such as weaver's flags and commands. It may be nil.
type Terms map[Term]string

// Of returns the program's phrase for a term, or else the term itself.
func (t Terms) Of(term Term) string { return cmp.Or(t[term], string(term)) }

// Reword replaces the terms in a text with the program's phrases.
func (t Terms) Reword(text string) string {
	var pairs []string
	// Some terms contain others, and the replacer prefers the pairs that come first.
	for _, term := range slices.SortedFunc(maps.Keys(t), func(a, b Term) int { return cmp.Compare(len(b), len(a)) }) {
		if strings.Contains(text, string(term)) {
			pairs = append(pairs, string(term), t[term])
		}
	}
	return strings.NewReplacer(pairs...).Replace(text)
}
