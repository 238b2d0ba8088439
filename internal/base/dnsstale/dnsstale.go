// Package dnsstale lets a node ask a dns.Table which records are too old to grant access.
//
// A host that the mesh has lost keeps its names while it answers, but cannot withdraw them. An address may
// meanwhile have passed to another workload, which must not inherit the rights of the name.
package dnsstale

import "github.com/overweave/overweave/mesh/peer"

// A Checker reports whether the records of a peer are stale. When that changes, the table passes their names
// to dns.Config.OnName. A dns.Table embeds a Checker under an unexported name, so that it needs no exported
// method.
type Checker func(origin peer.Name) bool

func (c Checker) staleChecker() Checker { return c }

// Of returns the Checker of a *dns.Table.
func Of(table interface{ staleChecker() Checker }) Checker { return table.staleChecker() }
