package gate

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/internal/host/nftacl"
	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// The rules run after DNAT, and before other filters and network policies. In the forward hook they run first of all,
// because any other rule could overwrite the priority viaHost.
const rulesPriority, forwardPriority = -10, firstPriority

const dnsPort = 53

var versions = []*nft.IP{nft.IPv4, nft.IPv6}

func resolverSet(ip *nft.IP) string { return fmt.Sprint("resolvers", ip.Version) }

// accessLayout returns the parts of the inet table that are specific to access rules.
func (s *Source) accessLayout() nftacl.Layout {
	return nftacl.Layout{
		Groupings: [2]nftacl.Grouping{ByName: {Name: "name"}, ByAnswer: {Name: "answer", PerSubject: true}},
		Hooks:     accessHooks, Exempt: s.accessExempt, DistrustLowPorts: true, Lists: nftacl.NewLists(),
		Ended: conntrack.NewEnded(0, conntrack.RefusedMark(s.keeper.cfg.PeerPort), s.cfg.Table),
	}
}

// edit adds a change of the lists to a transaction.
func (s *Source) edit(b *nft.Batch, c Change) {
	nftacl.Builder{Batch: b, Layout: &s.layout}.Apply(c.Update)
	answers := func(list []Answer, f func(string, nftables.SetElement)) {
		for _, a := range list {
			f(s.layout.PairElement(a.Subject, acl.Member{Addr: a.Peer, Grouping: ByAnswer, Class: a.Class}))
		}
	}
	answers(c.RemovedAnswers, b.Delete)
	answers(c.AddedAnswers, b.Add)
	resolvers := func(list []netip.Addr, f func(string, nftables.SetElement)) {
		for _, addr := range list {
			f(resolverSet(nft.IPOf(addr)), nftables.SetElement{Key: addr.AsSlice()})
		}
	}
	resolvers(c.RemovedResolvers, b.Delete)
	resolvers(c.AddedResolvers, b.Add)
}

// accessHooks adds the base chains that judge connections, including the connections with the host itself.
func accessHooks(b nftacl.Builder) {
	for _, ip := range versions {
		b.Set(nftables.Set{Name: resolverSet(ip), KeyType: ip.Addr})
	}
	const forward, input, output = "forward", "input", "output"
	fromNetwork := nft.InputName.Is([]byte(netmac.HostPrefix)...)
	judge := func(base string) func(chain string) {
		return func(chain string) {
			switch base {
			case forward:
				b.Judge(chain, acl.Egress, acl.Ingress)
			case input:
				acceptQueries(b, chain)
				b.JudgeWithHost(chain, acl.Egress)
				b.LabelForHost(chain, fromNetwork)
			case output:
				b.JudgeWithHost(chain, acl.Ingress)
			}
		}
	}
	b.BaseChain(forward, nftables.ChainTypeFilter, nftables.ChainHookForward, forwardPriority)
	b.BaseChain(input, nftables.ChainTypeFilter, nftables.ChainHookInput, rulesPriority)
	b.BaseChain(output, nftables.ChainTypeFilter, nftables.ChainHookOutput, rulesPriority)
	// The host's port also gets copies of flooded frames. Conntrack tracks those, so they must be judged here.
	b.Rule(forward, hasPriority(viaHost), nft.InState(expr.CtStateBitUNTRACKED), nft.Accept())

	// All packets of the host pass the other two chains, and a tunnel packet never counts as established.
	for _, ip := range versions {
		b.Rule(input, nftacl.IsNoSubject(ip, ip.Source), nft.Accept())
		b.Rule(output, nftacl.IsNoSubject(ip, ip.Destination), nft.Accept())
	}

	// The firewall needs the label on every packet. The judgement of a new connection overwrites it, and sets it again.
	b.LabelForHost(input, fromNetwork)

	bases := []string{forward, input, output}
	for _, base := range bases {
		b.AcceptEstablished(base, judge(base))
	}
	b.DropReversed(bases...)
	for _, base := range bases {
		judge(base)(base)
	}
	judgeFlooded(b)
}

func acceptQueries(b nftacl.Builder, chain string) {
	for _, ip := range versions {
		for _, protocol := range []byte{unix.IPPROTO_UDP, unix.IPPROTO_TCP} {
			b.Rule(chain, ip.Only(), nft.In(resolverSet(ip), ip.Destination), nft.Protocol.Is(protocol), nft.DestinationPort.Is16(dnsPort), nft.Accept())
		}
	}
}

// accessExempt accepts neighbour discovery and IGMP. A gateway would forward such a packet like any other, so its destination
// must be on the link.
func (s *Source) accessExempt(b nftacl.Builder, chain string) {
	const solicitation, advertisement = 135, 136
	const ttlAt, protocolAt, hopLimitAt = 8, 9, 7
	discovery := slices.Concat(nft.IPv6.Only(), nft.Network(hopLimitAt, 1).Is(255), nft.Protocol.Is(unix.IPPROTO_ICMPV6),
		nft.Transport(0, 1).Between([]byte{solicitation}, []byte{advertisement}))
	for _, onLink := range []netip.Prefix{netip.MustParsePrefix("ff02::/16"), netip.MustParsePrefix("fe80::/10"), s.range6} {
		if onLink.IsValid() {
			b.Rule(chain, discovery, nft.To(expr.CmpOpEq, onLink), nft.Accept())
		}
	}
	b.Rule(chain, nft.IPv4.Only(), nft.Network(ttlAt, 1).Is(1), nft.Network(protocolAt, 1).Is(unix.IPPROTO_IGMP),
		nft.To(expr.CmpOpEq, netip.MustParsePrefix("224.0.0.0/4")), nft.Accept())
}
