package gate

import (
	"errors"
	"maps"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/internal/host/nftacl"
	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/tchook"
)

const (
	forwardChain, inputChain = "forward", "input"
	// inputPriority is after IPVS, which takes packets for Service addresses from the input hook.
	// Before IPVS, the rules would see the Service's address instead of the backend's.
	inputPriority = 150
)

// PolicyLayout returns the parts of the inet table that are specific to network policies.
func PolicyLayout(logGroup uint16, ended *conntrack.Ended) *nftacl.Layout {
	return &nftacl.Layout{
		Groupings: [2]nftacl.Grouping{{Name: "namespace"}, {Name: "pod"}},
		Hooks:     policyHooks, Exempt: policyExempt, LogGroup: logGroup, Ended: ended,
	}
}

// policyHooks adds the base chains. The chain forward ends for packets of known connections at its second rule, and has
// one lookup for each end of a new connection. Only cluster policies restrict a pod's connections to this host.
func policyHooks(b nftacl.Builder) {
	for _, ip := range versions {
		b.Set(nftables.Set{Name: nftacl.ToNodeMap(ip), KeyType: ip.Addr, IsMap: true, DataType: nftables.TypeVerdict})
		b.Set(nftables.Set{Name: nftacl.ToNodeSet(ip), KeyType: ip.Addr})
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
	for _, ip := range versions { // all packets for the host pass this chain, also the tunnel packets
		b.Rule(inputChain, ip.Only(), nft.NotIn(nftacl.ToNodeSet(ip), ip.Source), nft.Accept())
	}
	b.AcceptEstablished(inputChain, judgeInput)
	judgeInput(inputChain)
	judgeFlooded(b)
}

// policyExempt accepts the traffic that a policy must not deny: multicast and neighbour discovery.
func policyExempt(b nftacl.Builder, chain string) {
	for _, multicast := range multicastRanges {
		b.Rule(chain, nft.IPOf(multicast.Addr()).Only(), nft.To(expr.CmpOpEq, multicast), nft.Accept())
	}
	icmp6, kind := nft.Protocol.Is(unix.IPPROTO_ICMPV6), nft.Transport(0, 1)
	b.Rule(chain, nft.IPv6.Only(), icmp6, kind.Between([]byte{listenerQuery}, []byte{redirect}), nft.Accept())
	b.Rule(chain, nft.IPv6.Only(), icmp6, kind.Is(listenerReport), nft.Accept())
}

// UnsealPolicies removes the seals that a previous run has set for network policies alone. A run without policies
// calls it before it removes their tables, because a seal without its rules cuts the port off. The loop would remove
// those seals too, but needs an RCU grace period for each of them.
func (k *Keeper) UnsealPolicies(table string) error {
	chains, _ := nft.NewTable(nftables.TableFamilyBridge, table, 0).Chains() // a kernel without nftables has no table
	if len(chains) == 0 {
		return nil
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	names := slices.Collect(maps.Keys(k.ports))
	forAccessRules := tchook.Sealed(names)
	var errs []error
	for _, name := range names {
		p := k.port(name)
		if forAccessRules[name] || p.Lists[AccessRules].listed() {
			continue
		}
		link, err := device.Lookup(name)
		if err == nil {
			_, err = k.setSeal(p, link.Index)
		}
		if !errors.Is(err, device.ErrNoDevice) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}
