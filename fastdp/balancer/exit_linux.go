package balancer

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/host/namespace"
	"github.com/overweave/overweave/internal/host/nft"
)

const exitTableName = "overweave-exit"

var (
	// siteLocal are the ranges in which a host or its site may have a DNS server.
	siteLocal = []netip.Prefix{
		netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("100.64.0.0/10"), netip.MustParsePrefix("169.254.0.0/16"),
		netip.MustParsePrefix("172.16.0.0/12"), netip.MustParsePrefix("192.168.0.0/16"),
		netip.MustParsePrefix("fc00::/7"), netip.MustParsePrefix("fe80::/10"),
	}
	// dockerResolver is Docker's embedded DNS server, which forwards queries from the host's namespace.
	dockerResolver = netip.MustParsePrefix("127.0.0.11/32")
)

// redirectDNS sends the DNS queries of a client with an exit gateway to that gateway. Routes alone would not do:
// a DNS server on the client's own host is reachable without a gateway, and forwards via the host's uplink.
func (s *routeState) redirectDNS(ns *namespace.Handle) (err error) {
	table := nft.NewTable(nftables.TableFamilyINet, exitTableName, ns.Fd())
	if s.want.usesExit() {
		_, err = table.Sync(s.exitRules)
	} else {
		_, err = table.Remove()
	}
	return err
}

func (s *routeState) exitRules(b *nft.Batch) {
	const output, prerouting, postrouting, queries = "output", "prerouting", "postrouting", "queries"
	const dnsPort, destinationNAT = 53, 0x20 // IPS_DST_NAT
	to := func(p netip.Prefix) nft.Expr {
		return slices.Concat(nft.IPOf(p.Addr()).Only(), nft.To(expr.CmpOpEq, p))
	}

	// Docker translates the queries for its server at the usual priority.
	b.BaseChain(output, nftables.ChainTypeNAT, nftables.ChainHookOutput, *nftables.ChainPriorityNATDest-1)
	b.BaseChain(prerouting, nftables.ChainTypeNAT, nftables.ChainHookPrerouting, priority) // for forwarded packets
	b.BaseChain(postrouting, nftables.ChainTypeNAT, nftables.ChainHookPostrouting, priority)
	b.Chain(queries)
	for _, protocol := range []byte{unix.IPPROTO_UDP, unix.IPPROTO_TCP} {
		isQuery := slices.Concat(nft.Protocol.Is(protocol), nft.DestinationPort.Is16(dnsPort))
		b.Rule(output, isQuery, nft.Jump(queries))
		b.Rule(prerouting, isQuery, nft.Jump(queries))
		// The source address was chosen for the original destination, which may be on another interface.
		b.Rule(postrouting, isQuery, conntrackBit(expr.CtKeySTATUS, destinationNAT), nft.OutputName.Compare(expr.CmpOpNeq, 'l', 'o', 0), nft.Expr{&expr.Masq{}})
	}
	b.Rule(queries, to(dockerResolver), nft.Drop())
	for _, addr := range slices.SortedFunc(maps.Keys(s.links), netip.Addr.Compare) { // the client may be a DNS server itself
		b.Rule(queries, to(netip.PrefixFrom(addr, addr.BitLen())), nft.Return())
	}
	// The host may have an address in each of the client's subnets, and those subnets need not be private.
	onLink := slices.Concat(s.want.lan, s.subnets)
	for _, route := range s.want.routes {
		if route.Prefix.Bits() > 0 && !slices.ContainsFunc(onLink, route.Prefix.Overlaps) {
			b.Rule(queries, to(route.Prefix), nft.Return())
		}
	}
	for _, route := range s.want.routes {
		if route.Prefix.Bits() > 0 {
			continue
		}
		action := nft.Drop()
		if route.Via.IsValid() {
			action = append(nft.Value(route.Via.AsSlice()...).Load(unix.NFT_REG_1),
				&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(nft.IPOf(route.Via).Family), RegAddrMin: unix.NFT_REG_1})
		}
		for _, local := range slices.Concat(siteLocal, onLink) {
			if route.Prefix.Overlaps(local) {
				b.Rule(queries, to(local), action)
			}
		}
	}
}
