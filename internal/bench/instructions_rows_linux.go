package main

import (
	"context"
	"net/netip"
	"slices"
)

const (
	ovsMode     = "bridged_fastdp"
	bridgedMode = "bridged_vxlan"

	defaultMTU = 1376 // of the daemon's containers
	// jumboMTU leaves the same room for the tunnel on a link with jumbo frames as defaultMTU does on
	// an ordinary link.
	jumboMTU         = 8876
	jumboUnderlayMTU = 9000
)

// A countedRow is one row of the table of instructions.
type countedRow struct {
	mode
	carrier carrier
	module  string // a kernel module to load first
	// weaverMode is the mode in which the daemons must run. It is empty if the row has no daemons.
	weaverMode string
}

// A carrier is the way in which a row's traffic must cross the link between the hosts.
type carrier int

const (
	noTunnel carrier = iota
	plainVXLAN
	vxlanInESP
	wireGuardTunnel
)

// countedRows returns all rows. Each reference precedes the rows that are compared with it, and has the
// same underlay and modules. A change in the kernel's ESP or GRO then hardly affects the ratios.
func countedRows() []countedRow {
	plain := tunnelReference("vxlan", "VXLAN, by hand", defaultMTU)
	plain.carrier = plainVXLAN
	plain.setup = kernelVXLAN(defaultMTU)

	esp := tunnelReference("vxlan-esp", "VXLAN with ESP, by hand", defaultMTU)

	offload := tunnelReference("vxlan-esp-offload", "by hand, with `esp4_offload`", defaultMTU)
	offload.module = "esp4_offload"

	jumbo := tunnelReference("vxlan-esp-jumbo", "by hand, with an MTU of 8,876", jumboMTU)
	jumbo.underlayMTU = jumboUnderlayMTU

	esp6 := tunnelReference("vxlan-esp6", "by hand, over IPv6", defaultMTU)
	esp6.ipv6 = true

	offload6 := tunnelReference("vxlan-esp6-offload", "by hand, with `esp6_offload`", defaultMTU)
	offload6.ipv6 = true
	offload6.module = "esp6_offload"

	wireGuard := countedRow{
		mode:    mode{name: "wireguard", about: "the kernel's WireGuard", reference: esp.name, setup: kernelWireGuard(defaultMTU)},
		carrier: wireGuardTunnel,
	}

	host := countedRow{mode: mode{name: "host", about: "from host to host, without daemons", setup: setupHosts}}
	beside := esp.withDaemons("host-daemon", "the same beside the daemons of `ovs-esp`", weaverConfig{Mode: ovsMode})
	beside.reference = host.name
	beside.carrier = noTunnel
	beside.setup = betweenHosts(beside.setup)

	return []countedRow{
		esp,
		esp.withDaemons("ovs-esp", "Open vSwitch with a password", weaverConfig{Mode: ovsMode}),
		esp.withDaemons("rules", "the same in a named network, with access rules", weaverConfig{Mode: ovsMode, Network: "bench", restricted: true}),
		esp.withDaemons("bridged-esp", "`bridged_vxlan` with a password", weaverConfig{Mode: bridgedMode}),
		wireGuard,
		offload,
		offload.withDaemons("ovs-esp-offload", "Open vSwitch", weaverConfig{Mode: ovsMode}),
		offload.withDaemons("bridged-esp-offload", "`bridged_vxlan`", weaverConfig{Mode: bridgedMode}),
		jumbo,
		jumbo.withDaemons("ovs-esp-jumbo", "Open vSwitch", weaverConfig{Mode: ovsMode, MTU: jumboMTU}),
		esp6,
		esp6.withDaemons("ovs-esp6", "Open vSwitch", weaverConfig{Mode: ovsMode}),
		offload6,
		offload6.withDaemons("ovs-esp6-offload", "Open vSwitch", weaverConfig{Mode: ovsMode}),
		plain,
		plain.withDaemons("ovs", "Open vSwitch without a password", weaverConfig{Mode: ovsMode}),
		host,
		beside,
	}
}

// chooseRows returns the rows that a comma-separated list names, and their references.
func chooseRows(list string) ([]countedRow, error) {
	chosen, err := choose("row", list, countedRows())
	if err != nil {
		return nil, err
	}

	return slices.DeleteFunc(countedRows(), func(row countedRow) bool {
		return !slices.ContainsFunc(chosen, func(c countedRow) bool { return row.name == c.name || row.name == c.reference })
	}), nil
}

// tunnelReference returns a row with a hand-made tunnel, which has no firewall and no conntrack.
func tunnelReference(name, about string, mtu int) countedRow {
	return countedRow{mode: mode{name: name, about: about, setup: kernelVXLANInESP(mtu)}, carrier: vxlanInESP}
}

// withDaemons returns a row in which daemons build the tunnel that the reference r builds by hand.
// The daemons allocate addresses and serve DNS, as they do by default, because both add firewall rules.
func (r countedRow) withDaemons(name, about string, c weaverConfig) countedRow {
	c.Range = netip.MustParsePrefix("10.32.0.0/12")
	c.defaultDNS = true
	c.kernelPath = "any"
	if r.carrier == vxlanInESP {
		c.Password = benchPassword
	}

	r.reference = r.name
	r.name = name
	r.about = about
	r.weaverMode = c.Mode
	r.setup = daemons(c)
	return r
}

// betweenHosts returns a set-up that joins the containers, but makes the loads run between the hosts.
func betweenHosts(setup func(context.Context, *pair) error) func(context.Context, *pair) error {
	return func(ctx context.Context, p *pair) error {
		if err := setup(ctx, p); err != nil {
			return err
		}
		return setupHosts(ctx, p)
	}
}
