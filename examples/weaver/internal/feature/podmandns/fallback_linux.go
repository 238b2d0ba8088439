package podmandns

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/internal/dnsrelay"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/kernel/nft"
)

const (
	fallbackTable = "overweave-dns-fallback"
	// fallbackPriority puts the chain after the NAT chains of the relay, the container, an exit gateway and services.
	fallbackPriority = 30001
	// queryTable is the routing table whose routes lead to the overlay's interfaces.
	queryTable = 6753
	// firstRule precedes the routing rules of the main table and of gateways, and lastRule follows the default table.
	firstRule, lastRule = 32653, 32853
)

// setFallback sends the queries of a namespace to the daemon's DNS server when the lease of its relay has ended. They
// then fail while the daemon is down. The servers in resolv.conf would instead deny the overlay's names,
// or return a machine of the LAN that has the same name.
//
// A container can leave the overlay when no program is there to remove the rules. The rules therefore match only the
// queries that the routes of queryTable have selected, and the kernel deletes those routes with the interface.
func setFallback(ref namespace.Ref, workloads []node.Workload) error {
	ns, err := ref.Open()
	if err != nil {
		return err
	}
	defer ns.Close()
	return ns.Do(func() error {
		indexes := make([]int, len(workloads))
		for i, w := range workloads {
			link, err := netlink.LinkByName(w.Interface)
			if err == nil {
				indexes[i] = link.Attrs().Index
				err = addRoutes(w, indexes[i])
			}
			if err != nil && !errors.As(err, new(netlink.LinkNotFoundError)) { // the container may be leaving that network
				return fmt.Errorf("route DNS queries via %s: %w", w.Interface, err)
			}
		}
		table := nft.NewTable(nftables.TableFamilyINet, fallbackTable, ns.Fd())
		if err := table.Replace(func(b *nft.Batch) { describeFallback(b, workloads, indexes) }); err != nil {
			return err
		}
		for _, rule := range routingRules() {
			if err := netlink.RuleAdd(rule); err != nil && !errors.Is(err, unix.EEXIST) && rule.Family == netlink.FAMILY_V4 { // IPv6 may be disabled
				return fmt.Errorf("add a routing rule for DNS queries: %w", err)
			}
		}
		return nil
	})
}

// removeFallback undoes setFallback, except for the routes, which have no effect without the routing rules.
func removeFallback(ref namespace.Ref) error {
	ns, err := ref.Open()
	if err != nil {
		return err
	}
	defer ns.Close()
	return ns.Do(func() error {
		for _, rule := range routingRules() {
			_ = netlink.RuleDel(rule) // it is missing if IPv6 is disabled, or if setFallback has failed
		}
		_, err := nft.NewTable(nftables.TableFamilyINet, fallbackTable, ns.Fd()).Remove()
		return err
	})
}

func describeFallback(b *nft.Batch, workloads []node.Workload, indexes []int) {
	const output, queries = "output", "queries"
	b.BaseChain(output, nftables.ChainTypeNAT, nftables.ChainHookOutput, fallbackPriority)
	b.Chain(queries)
	dnsrelay.Exempt(b, output)
	for _, protocol := range []byte{unix.IPPROTO_UDP, unix.IPPROTO_TCP} {
		b.Rule(output, nft.Protocol.Is(protocol), nft.DestinationPort.Is16(overlayip.ResolverPort), nft.Jump(queries))
	}
	// The client of an exit gateway must not use its own host's server, which forwards via the host's uplink.
	usesExit := slices.ContainsFunc(workloads, func(w node.Workload) bool { return w.Routes == node.ExitRoutes })
	translate := func(ip *nft.IP, servers ...netip.Addr) nft.Expr {
		i := slices.IndexFunc(servers, func(addr netip.Addr) bool { return addr.IsValid() && nft.IPOf(addr) == ip })
		if i < 0 || usesExit {
			return dnsrelay.Redirect(0) // nothing can listen on port 0, so the client tries its next server at once
		}
		return append(nft.Value(servers[i].AsSlice()...).Load(unix.NFT_REG_1),
			&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(ip.Family), RegAddrMin: unix.NFT_REG_1})
	}
	for i, w := range workloads {
		v4, _ := overlayip.Split(w.Addresses)
		for _, p := range v4 {
			b.Rule(queries, nft.IPv4.Only(), nft.IPv4.Source.Is(p.Addr().AsSlice()...), translate(nft.IPv4, w.Resolver))
		}
		b.Rule(queries, nft.IPv6.Only(), leavesVia(indexes[i]), translate(nft.IPv6, w.Resolver, w.Gateway6))
	}
}

func leavesVia(index int) nft.Expr {
	return nft.Meta(expr.MetaKeyOIF, 4).Is(binary.NativeEndian.AppendUint32(nil, uint32(index))...)
}

// addRoutes adds the routes of an interface to queryTable. They have no gateway, because every query is translated.
func addRoutes(w node.Workload, index int) error {
	everywhere := []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0)}
	for _, p := range append(everywhere, w.Addresses...) {
		dst := &net.IPNet{IP: p.Masked().Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
		route := &netlink.Route{LinkIndex: index, Priority: index, Table: queryTable, Dst: dst}
		if err := netlink.RouteReplace(route); err != nil && p.Addr().Is4() { // IPv6 may be disabled
			return err
		}
	}
	return nil
}

// routingRules returns the rules that select queryTable for the container's own queries.
func routingRules() []*netlink.Rule {
	rule := func(family, priority int) *netlink.Rule {
		r := netlink.NewRule()
		r.Family, r.Priority, r.Table, r.IifName = family, priority, queryTable, "lo"
		r.Dport = netlink.NewRulePortRange(overlayip.ResolverPort, overlayip.ResolverPort)
		r.Mask = new(uint32(dnsrelay.Mark)) // the relay's queries use the container's routes
		return r
	}
	// For IPv4, only the lookup that chooses the source address uses the table. Otherwise a strict reverse
	// path filter would drop the responses that reach the relay through another interface.
	source := rule(netlink.FAMILY_V4, firstRule)
	source.Src = &net.IPNet{IP: net.IPv4zero.To4(), Mask: net.CIDRMask(32, 32)}
	// Without a default route, the kernel would refuse a query before it can be translated.
	unrouted := rule(netlink.FAMILY_V4, lastRule)
	return []*netlink.Rule{source, unrouted, rule(netlink.FAMILY_V6, firstRule)}
}
