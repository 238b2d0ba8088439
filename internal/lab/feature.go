package lab

import "errors"

// Feature is a feature that some Linux kernels lack.
type Feature string

const (
	// OpenVSwitch is the datapath of Open vSwitch.
	OpenVSwitch Feature = "openvswitch"
	// ESP is IPsec encryption with AES-GCM.
	ESP Feature = "esp"
	// Netem is the queueing discipline that delays and drops packets.
	Netem Feature = "netem"
	// Geneve is the Geneve tunnel device.
	Geneve Feature = "geneve"
	// ConntrackZones are separate tables for connection tracking.
	ConntrackZones Feature = "conntrack zones"
	// NFTables is the kernel's nftables firewall, which iptables-nft also uses.
	NFTables Feature = "nftables"
	// NFLog is the firewall's packet log, from which policies learn of denied connections.
	NFLog Feature = "nflog"
	// EBPF is the loading of eBPF programs, which a user namespace forbids.
	EBPF Feature = "eBPF programs for tc"
	// TCX is the attachment of eBPF programs to tc hooks without a qdisc, which needs Linux 6.6. It implies EBPF.
	TCX Feature = "tcx"
	// BridgeNetfilter is the module br_netfilter, which passes bridged packets through the firewall.
	BridgeNetfilter Feature = "br_netfilter"
	// IPv6Rules is policy routing for IPv6.
	IPv6Rules Feature = "IPv6 policy routing"
	// GuestKernel is present only in a guest. A test requires it to avoid running on the host's kernel.
	GuestKernel Feature = "guest kernel"
	// NoIPv6 is present if the kernel was booted with ipv6.disable=1. Unlike the sysctl disable_ipv6,
	// that option also removes IPv6 sockets, routes and sysctls.
	NoIPv6 Feature = "ipv6.disable=1"
	// SMP is present if there is more than one CPU.
	SMP Feature = "two processors"
)

// ErrNoFeature means that the running kernel lacks a feature.
var ErrNoFeature = errors.New("the running kernel lacks it")

// Probe returns nil if the running kernel has the feature. It tests the feature in a temporary network namespace. The error wraps
// [ErrNoFeature] if the kernel lacks the feature, and [ErrNotPermitted] if this process cannot test it.
func (f Feature) Probe() error { return probe(f) }
