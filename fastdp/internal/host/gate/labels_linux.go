package gate

import (
	"encoding/binary"
	"math"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/internal/host/gate/tcchecks"
	"github.com/overweave/overweave/fastdp/internal/host/nftacl"
	"github.com/overweave/overweave/internal/kernel/nft"
)

// A source's inet table, its bridge table and the seals communicate through the priority of a packet. Unlike the mark,
// the priority does not affect routing, and the kernel clears it when a packet enters or leaves a container.
//
// Other programs set the priority too, to choose a traffic class. A label is therefore set by the last chain of a hook,
// and read by the first chain that follows, so that no other rule runs in between.

// The ends of the range of chain priorities. The kernel's own hooks for conntrack and br_netfilter have the highest value.
const firstPriority, lastPriority nftables.ChainPriority = math.MinInt32 + 1, math.MaxInt32 - 1

// viaHost is the priority of the frames from and to the host's interfaces in named networks. Conntrack ignores these
// frames on the bridge, so access rules judge them in the host's IP stack instead.
const viaHost = 0x6f770002

// A kindSet is a set of sources, as a bit mask.
type kindSet uint32

const allKinds kindSet = 1<<kinds - 1

func (k Kind) bit() kindSet { return 1 << k }

// checked returns the label of a packet that some sources have seen.
func (s *Source) checked(by kindSet) uint32 {
	return (0x6f77-uint32(by))<<16 | uint32(s.keeper.cfg.PeerPort)
}

// released is like checked for the labels with which a frame also passes a seal.
func released(by kindSet) uint32 { return tcchecks.Released + (uint32(by)-1)<<2 }

func hasPriority(priority uint32) nft.Expr {
	return nft.Priority.Is(binary.NativeEndian.AppendUint32(nil, priority)...)
}

func setPriority(priority uint32) nft.Expr {
	return nft.SetMeta(expr.MetaKeyPRIORITY, nft.Value(binary.NativeEndian.AppendUint32(nil, priority)...))
}

// proofs returns a match for each label that includes this source.
func (s *Source) proofs(labels ...func(kindSet) uint32) (matches []nft.Expr) {
	for _, label := range labels {
		for by := range allKinds + 1 {
			if by&s.cfg.Kind.bit() != 0 {
				matches = append(matches, hasPriority(label(by)))
			}
		}
	}
	return matches
}

// The base chains that label the packets of restricted workloads.
const labelPrerouting, labelForward, labelPostrouting = "label-prerouting", "label-forward", "label-postrouting"

// addLabelChains adds those chains. They must precede the chains that judge; see [addOpeningChains].
func (s *Source) addLabelChains(b *nft.Batch) {
	priority := lastPriority - nftables.ChainPriority(kinds-1-s.cfg.Kind) // each source adds itself to the label of the earlier sources
	b.BaseChain(labelPrerouting, nftables.ChainTypeFilter, nftables.ChainHookPrerouting, priority)
	b.BaseChain(labelForward, nftables.ChainTypeFilter, nftables.ChainHookForward, priority)
	b.BaseChain(labelPostrouting, nftables.ChainTypeFilter, nftables.ChainHookPostrouting, priority)
}

// describeLabels adds the rules of those chains.
func (s *Source) describeLabels(b *nft.Batch) {
	check, release := s.labeller(b, checkedLabeller, s.checked), s.labeller(b, releasedLabeller, released)
	s.enableLabellers(b)
	bridge := append([]byte(s.keeper.cfg.Bridge), 0)
	b.Rule(labelPrerouting, nft.InputName.Compare(expr.CmpOpNeq, bridge...), nft.Accept())
	b.Rule(labelForward, nft.OutputName.Compare(expr.CmpOpNeq, bridge...), nft.Accept())
	b.Rule(labelPostrouting, nft.OutputName.Compare(expr.CmpOpNeq, bridge...), nft.Accept())
	for _, ip := range versions {
		// This label precedes the judgement, and only proves that this table exists.
		b.Rule(labelPrerouting, nftacl.IsSubject(ip, acl.Egress, ip.Source), check)
		b.Rule(labelForward, nftacl.IsSubject(ip, acl.Ingress, ip.Destination), check)
		// For a packet from the host's IP stack, this is the label that the bridge table reads. A bridged packet gets
		// here after the bridge table has released it, and another rule may have overwritten that release.
		b.Rule(labelPostrouting, nftacl.IsSubject(ip, acl.Ingress, ip.Destination), release)
	}
	for _, message := range linkMessages() {
		b.Rule(labelPostrouting, message.ip.Only(), message.match, release)
	}
	if s.cfg.Kind == Policies {
		for _, groups := range multicastRanges {
			b.Rule(labelPostrouting, nft.IPOf(groups.Addr()).Only(), nft.To(expr.CmpOpEq, groups), release)
		}
	}
}

// The names of the labellers, each of which has a chain and a map.
const checkedLabeller, releasedLabeller = "labelled", "released"

// labeller adds a chain that adds this source to a packet's label, and returns the statement that calls the chain.
//
// The call depends on a verdict map, for two reasons. The map stays empty until the connections that began while the
// rules were missing have been reviewed. And when the table is deleted, a recent kernel empties all verdict maps at once,
// whereas the chains and plain sets can keep working for a moment. Packets would then be labelled without being judged.
func (s *Source) labeller(b *nft.Batch, name string, label func(kindSet) uint32) nft.Expr {
	own := s.cfg.Kind.bit()
	b.Chain(name)
	for earlier := kindSet(1); earlier < own; earlier++ {
		b.Rule(name, hasPriority(label(earlier)), setPriority(label(earlier|own)), nft.Accept())
	}
	b.Rule(name, setPriority(label(own)), nft.Accept())
	b.Set(nftables.Set{Name: name, KeyType: nftables.TypeNFProto, IsMap: true, DataType: nftables.TypeVerdict})
	return nft.Dispatch(name, nft.Meta(expr.MetaKeyNFPROTO, 1))
}

// enableLabellers fills the maps of the labellers, unless a review is due.
func (s *Source) enableLabellers(b *nft.Batch) {
	if s.lapses != s.reviewed {
		return
	}
	for _, name := range []string{checkedLabeller, releasedLabeller} {
		for _, ip := range versions {
			b.Add(name, nftables.SetElement{Key: []byte{byte(ip.Family)}, VerdictData: &expr.Verdict{Kind: expr.VerdictGoto, Chain: name}})
		}
	}
}

var multicastRanges = []netip.Prefix{netip.MustParsePrefix("224.0.0.0/4"), netip.MustParsePrefix("ff00::/8")}

// Types of ICMPv6 and IGMP messages.
const (
	listenerQuery, listenerReportV1, listenerDone, listenerReport = 130, 131, 132, 143
	neighbourSolicitation, neighbourAdvertisement, redirect       = 135, 136, 137
	membershipQuery                                               = 0x11
)

// A message matches one type of packet.
type message struct {
	ip    *nft.IP
	match nft.Expr
}

// linkMessages returns the messages that every workload receives, because its addresses could not be resolved otherwise.
func linkMessages() []message {
	const protocolAt = 9 // with "meta l4proto", nft 0.9.8 would omit the IP version from a saved rule
	igmp := slices.Concat(nft.Network(protocolAt, 1).Is(unix.IPPROTO_IGMP), nft.Transport(0, 1).Is(membershipQuery))
	return []message{
		{nft.IPv4, igmp},
		{nft.IPv6, isICMPv6(listenerQuery)},
		{nft.IPv6, isICMPv6(neighbourSolicitation)},
		{nft.IPv6, isICMPv6(neighbourAdvertisement)},
	}
}

func isICMPv6(kind byte) nft.Expr {
	return slices.Concat(nft.Protocol.Is(unix.IPPROTO_ICMPV6), nft.Transport(0, 1).Is(kind))
}
