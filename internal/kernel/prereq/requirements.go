package prereq

import (
	"cmp"
	"fmt"
)

// A Requirement is a module, an option or a version of the kernel.
type Requirement uint8

// The requirements.
const (
	none Requirement = iota

	NetNS
	Bridge
	Veth
	TUN
	PacketSockets
	IPv6
	VXLAN
	OpenVSwitch
	XFRM
	ESP4
	ESP6
	RoutingRules4
	RoutingRules6

	NFTables
	NFTInet
	NFTCounter
	NFTBridge
	NFTBridgeMeta
	NFTRanges
	NFTConntrack
	NFTNATChains
	NFTNAT
	NFTMasquerade
	NFTRedirect
	NFTReject
	NFTNumgen
	NFTLimit
	NFTLog
	NFTXFRM
	NFTSocket
	NFLog
	ConntrackMarks
	ConntrackZones
	ConntrackNetlink
	BridgeNetfilter

	Clsact
	BPFClassifier
	EBPF
	TCX

	linuxForDatapath
	linuxForBridgedTunnels
	linuxForLockedPorts
)

// A requirement describes a [Requirement].
type requirement struct {
	option string      // in the kernel's configuration
	module string      // empty if the option does not build a module of its own
	since  version     // the first upstream kernel that has it, if that matters
	parent Requirement // must be met first

	// loaders are the modules that ask for the module by its name, if the kernel does not load it on demand.
	loaders []string

	// merged is true if later kernels have no such option, because the code is part of the parent.
	merged bool
	// optional is true if a kernel that is built without the option does not need the module.
	optional bool
	// otherwise is the remedy if the kernel has the code, but the probe fails.
	otherwise string
}

var requirements = [...]requirement{
	NetNS:         {option: "CONFIG_NET_NS"},
	Bridge:        {option: "CONFIG_BRIDGE", module: "bridge"},
	Veth:          {option: "CONFIG_VETH", module: "veth"},
	TUN:           {option: "CONFIG_TUN", module: "tun", otherwise: "create /dev/net/tun, or pass that device to the container"},
	PacketSockets: {option: "CONFIG_PACKET", module: "af_packet", otherwise: "permit AF_PACKET sockets for this process"},
	IPv6:          {option: "CONFIG_IPV6", module: "ipv6", otherwise: "boot without ipv6.disable=1"},
	VXLAN:         {option: "CONFIG_VXLAN", module: "vxlan"},
	OpenVSwitch:   {option: "CONFIG_OPENVSWITCH", module: "openvswitch"},
	XFRM:          {option: "CONFIG_XFRM_USER", module: "xfrm_user"},
	ESP4:          {option: "CONFIG_INET_ESP", module: "esp4", parent: XFRM, otherwise: needsGCM},
	ESP6:          {option: "CONFIG_INET6_ESP", module: "esp6", parent: IPv6, otherwise: needsGCM},
	RoutingRules4: {option: "CONFIG_IP_MULTIPLE_TABLES"},
	RoutingRules6: {option: "CONFIG_IPV6_MULTIPLE_TABLES", parent: IPv6},

	NFTables:         {option: "CONFIG_NF_TABLES", module: "nf_tables"},
	NFTInet:          {option: "CONFIG_NF_TABLES_INET", parent: NFTables},
	NFTCounter:       {option: "CONFIG_NFT_COUNTER", module: "nft_counter", parent: NFTInet, merged: true},
	NFTBridge:        {option: "CONFIG_NF_TABLES_BRIDGE", parent: NFTables},
	NFTBridgeMeta:    {option: "CONFIG_NFT_BRIDGE_META", module: "nft_meta_bridge", parent: NFTBridge, optional: true},
	NFTRanges:        {since: version{5, 6}, parent: NFTCounter}, // sets of concatenated ranges
	NFTConntrack:     {option: "CONFIG_NFT_CT", module: "nft_ct", parent: NFTCounter},
	NFTNATChains:     {option: "CONFIG_NFT_NAT", module: "nft_chain_nat", parent: NFTCounter},
	NFTNAT:           {option: "CONFIG_NFT_NAT", module: "nft_nat", parent: NFTNATChains},
	NFTMasquerade:    {option: "CONFIG_NFT_MASQ", module: "nft_masq", parent: NFTNATChains},
	NFTRedirect:      {option: "CONFIG_NFT_REDIR", module: "nft_redir", parent: NFTNATChains},
	NFTReject:        {option: "CONFIG_NFT_REJECT", module: "nft_reject_inet", parent: NFTCounter},
	NFTNumgen:        {option: "CONFIG_NFT_NUMGEN", module: "nft_numgen", parent: NFTCounter},
	NFTLimit:         {option: "CONFIG_NFT_LIMIT", module: "nft_limit", parent: NFTCounter},
	NFTLog:           {option: "CONFIG_NFT_LOG", module: "nft_log", parent: NFLog},
	NFTXFRM:          {option: "CONFIG_NFT_XFRM", module: "nft_xfrm", parent: NFTCounter},
	NFTSocket:        {option: "CONFIG_NFT_SOCKET", module: "nft_socket", parent: NFTCounter},
	NFLog:            {option: "CONFIG_NETFILTER_NETLINK_LOG", module: "nfnetlink_log", parent: NFTCounter},
	ConntrackMarks:   {option: "CONFIG_NF_CONNTRACK_MARK", parent: NFTConntrack},
	ConntrackZones:   {option: "CONFIG_NF_CONNTRACK_ZONES", parent: NFTConntrack},
	ConntrackNetlink: {option: "CONFIG_NF_CT_NETLINK", module: "nf_conntrack_netlink"},
	BridgeNetfilter:  {option: "CONFIG_BRIDGE_NETFILTER", module: "br_netfilter", parent: Bridge, loaders: []string{"nft_compat", "xt_physdev"}},

	Clsact:        {option: "CONFIG_NET_SCH_INGRESS", module: "sch_ingress"},
	BPFClassifier: {option: "CONFIG_NET_CLS_BPF", module: "cls_bpf", parent: Clsact},
	EBPF:          {option: "CONFIG_BPF_SYSCALL"},
	TCX:           {since: version{6, 6}, parent: EBPF},

	// These have no probe. Distributions backport features, so an older kernel may work too.
	linuxForDatapath:       {since: version{4, 20}},
	linuxForBridgedTunnels: {since: version{5, 7}},
	linuxForLockedPorts:    {since: version{5, 18}},
}

const needsGCM = "use a kernel with XFRM and AES-GCM (CONFIG_XFRM_USER, CONFIG_CRYPTO_GCM)"

// String returns the name of the module, or else of the option, or else a version such as "Linux 6.6".
func (r Requirement) String() string {
	d := requirements[r]
	return cmp.Or(d.module, d.option, d.since.String())
}

// A version is the first two numbers of a kernel release.
type version struct{ major, minor int }

func (v version) String() string { return fmt.Sprintf("Linux %d.%d", v.major, v.minor) }

func (v version) before(other version) bool {
	return cmp.Or(v.major-other.major, v.minor-other.minor) < 0
}
