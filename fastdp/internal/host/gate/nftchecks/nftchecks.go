// Package nftchecks renders the checks of a bridge's ports as tables of the nftables bridge family; see
// package checks.
//
// All ports share the same rules, and look up their own addresses in sets, so a new port adds elements and
// at most a few short chains. [Guards.Describe] and [Isolation] each fill a table, and the other functions edit those tables.
// They only add to a transaction; package gate owns the tables.
//
// The names of the tables, sets and maps are a data format: after a restart, an upgrade or a rollback, the
// daemon reads its ports from them; see [Previous].
package nftchecks

import "net/netip"

// Guards selects the guards that a table has rules for. Each port selects its own guards among them.
type Guards struct {
	RA, Spoof, Broadcast bool
	// AddressRanges, if not empty, are the ranges of all ports with the address guard.
	AddressRanges []netip.Prefix
}

// IsZero reports whether no guard is selected.
func (g Guards) IsZero() bool { return !g.RA && !g.Spoof && !g.Broadcast && len(g.AddressRanges) == 0 }

// Config configures a [Guard].
type Config struct {
	// Table is the name of the nftables table. Required.
	Table string
	// NetNS is a file descriptor for the network namespace. Zero selects the calling thread's namespace.
	NetNS int
	Guards
}

// GuardTable returns the name of the table with the guards for a bridge.
func GuardTable(bridge string) string { return "overweave-guard-" + bridge }

// The sets of a table with guards.
const (
	SetPorts       = "ports"        // ports with the spoof guard
	SetRanged      = "ranged"       // ports with the address guard; exists only with Guards.AddressRanges
	SetNoBroadcast = "no-broadcast" // ports with the broadcast guard; exists only with Guards.Broadcast
	SetAddresses4  = "addresses4"   // port . MAC . IPv4 address
	SetAddresses6  = "addresses6"   // port . MAC . IPv6 address

	setHosts   = "hosts"   // ports with the RA guard
	setMACs    = "macs"    // port . MAC
	mapTargets = "targets" // port : chain that accepts the port's neighbour advertisements
)
