package nft

import (
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/internal/engine/acl"
	"github.com/overweave/overweave/internal/host/bridgenf"
	"github.com/overweave/overweave/internal/host/conntrack"
	"github.com/overweave/overweave/internal/host/nft"
	"github.com/overweave/overweave/internal/host/nftacl"
)

const (
	forwardChain, inputChain = "forward", "input"
	// inputPriority is after IPVS, which takes packets for Service addresses from the input hook.
	// Before IPVS, the rules would see the Service's address instead of the backend's.
	inputPriority = 150
)

// podLayout returns the parts of the table that are specific to network policies.
func podLayout(c Config) *nftacl.Layout {
	return &nftacl.Layout{
		Groupings: [2]nftacl.Grouping{policy.ByNamespace: {Name: "namespace"}, policy.ByPod: {Name: "pod"}},
		Hooks:     hooks, Exempt: exempt, LogGroup: c.LogGroup, Ended: conntrack.NewEnded(c.NetNS, conntrack.PolicyMark, c.Table),
	}
}

// hooks adds the base chains. The chain forward ends for packets of known connections at its second rule, and has
// one lookup for each end of a new connection. Only cluster policies restrict a pod's connections to this host.
func hooks(b nftacl.Builder) {
	versions := []*nft.IP{nft.IPv4, nft.IPv6}
	for _, ip := range versions {
		b.Set(nftables.Set{Name: nftacl.ToNodeMap(ip), KeyType: ip.Addr, IsMap: true, DataType: nftables.TypeVerdict})
	}
	judgeForwarded := func(chain string) { b.Judge(chain, acl.Egress, acl.Ingress) }
	judgeInput := func(chain string) {
		for _, ip := range versions {
			b.Rule(chain, ip.Only(), nft.Dispatch(nftacl.ToNodeMap(ip), ip.Source))
		}
	}
	b.BaseChain(forwardChain, nftables.ChainTypeFilter, nftables.ChainHookForward, *nftables.ChainPriorityFilter)
	b.AcceptEstablished(forwardChain, judgeForwarded)
	b.DropReversed(forwardChain)
	judgeForwarded(forwardChain)
	b.BaseChain(inputChain, nftables.ChainTypeFilter, nftables.ChainHookInput, inputPriority)
	b.AcceptEstablished(inputChain, judgeInput)
	judgeInput(inputChain)
}

// exempt accepts the traffic that a policy must not deny: multicast and neighbour discovery.
func exempt(b nftacl.Builder, chain string) {
	const firstDiscovery, lastDiscovery, listenerReport = 130, 137, 143 // types of ICMPv6
	for _, multicast := range []netip.Prefix{netip.MustParsePrefix("224.0.0.0/4"), netip.MustParsePrefix("ff00::/8")} {
		b.Rule(chain, nft.IPOf(multicast.Addr()).Only(), nft.To(expr.CmpOpEq, multicast), nft.Accept())
	}
	icmp6, kind := nft.Protocol.Is(unix.IPPROTO_ICMPV6), nft.Transport(0, 1)
	b.Rule(chain, nft.IPv6.Only(), icmp6, kind.Between([]byte{firstDiscovery}, []byte{lastDiscovery}), nft.Accept())
	b.Rule(chain, nft.IPv6.Only(), icmp6, kind.Is(listenerReport), nft.Accept())
}

// BridgeNetfilter makes bridged packets pass through the packet filter in the calling thread's
// network namespace. Otherwise policies have no effect between pods on the same host, and replies
// from Services are lost. It loads the br_netfilter module if necessary. The error wraps
// [os.ErrNotExist] if the module could not be loaded.
func BridgeNetfilter() error { return bridgenf.EnableAll() }
