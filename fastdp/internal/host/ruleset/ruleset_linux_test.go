package ruleset

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"strconv"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
	"github.com/mdlayher/netlink"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

var traffic = Traffic{Bridge: "weave", Subnet: netip.MustParsePrefix("10.32.0.0/12"), BridgeNetfilter: true}

type exprs = []expr.Any

func rule(parts ...exprs) exprs { return slices.Concat(parts...) }

func is(key expr.MetaKey, op expr.CmpOp, value string) exprs {
	return exprs{&expr.Meta{Key: key, Register: 1}, &expr.Cmp{Op: op, Register: 1, Data: []byte(value)}}
}

func header(base expr.PayloadBase, offset uint32, value ...byte) exprs {
	return exprs{&expr.Payload{DestRegister: 1, Base: base, Offset: offset, Len: uint32(len(value))}, &expr.Cmp{Register: 1, Data: value}}
}

func to(prefix ...byte) exprs { return header(expr.PayloadBaseNetworkHeader, 16, prefix...) }
func do(kind expr.VerdictKind, chain string) exprs {
	return exprs{&expr.Verdict{Kind: kind, Chain: chain}}
}

func dnat(addr ...byte) exprs {
	return exprs{&expr.Immediate{Register: 1, Data: addr}, &expr.NAT{Type: expr.NATTypeDestNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: 1}}
}

func iptablesDNAT(addr ...byte) exprs {
	return exprs{&expr.Target{Name: "DNAT", Rev: 2, Info: &xt.NatRange2{NatRange: xt.NatRange{Flags: uint(xt.NatRangeMapIPs), MinIP: addr, MaxIP: addr}}}}
}

// Each case installs rules in a kernel, so that the test covers their real encoding.
func TestCheck(t *testing.T) {
	const ip, inet, ip6, bridge = nftables.TableFamilyIPv4, nftables.TableFamilyINet, nftables.TableFamilyIPv6, nftables.TableFamilyBridge
	var (
		accept, drop, back = do(expr.VerdictAccept, ""), do(expr.VerdictDrop, ""), do(expr.VerdictReturn, "")
		jump, goTo         = do(expr.VerdictJump, "sub"), do(expr.VerdictGoto, "sub")
		fromBridge         = is(expr.MetaKeyIIFNAME, expr.CmpOpEq, "weave\x00")
		web                = header(expr.PayloadBaseTransportHeader, 2, 0, 80)
		toHost             = exprs{&expr.Match{Name: "addrtype", Rev: 1, Info: &xt.AddrTypeV1{Dest: uint16(xt.AddrTypeLocal)}}}
	)
	const input = 1
	l := labtest.New(t)
	for name, c := range map[string]struct {
		family     nftables.TableFamily
		hook       nftables.ChainHook
		nat, drops bool
		base, sub  []exprs
		harmless   bool
	}{
		"empty chain":               {family: ip, hook: unix.NF_INET_FORWARD, harmless: true},
		"drop policy":               {family: ip, hook: unix.NF_INET_FORWARD, drops: true},
		"accepted before policy":    {family: ip, hook: unix.NF_INET_FORWARD, drops: true, base: []exprs{jump, rule(fromBridge, accept)}, sub: []exprs{back}, harmless: true},
		"only some accepted":        {family: ip, hook: unix.NF_INET_FORWARD, drops: true, base: []exprs{rule(web, accept)}},
		"accepted in a jump":        {family: ip, hook: unix.NF_INET_FORWARD, base: []exprs{jump, drop}, sub: []exprs{accept}, harmless: true},
		"some return from a jump":   {family: ip, hook: unix.NF_INET_FORWARD, base: []exprs{jump, drop}, sub: []exprs{rule(web, back), accept}},
		"goto returns to policy":    {family: ip, hook: unix.NF_INET_FORWARD, drops: true, base: []exprs{goTo, accept}},
		"drop in a jump":            {family: inet, hook: unix.NF_INET_FORWARD, base: []exprs{jump, accept}, sub: []exprs{rule(web, drop)}},
		"drop for another device":   {family: inet, hook: unix.NF_INET_FORWARD, base: []exprs{rule(is(expr.MetaKeyIIFNAME, expr.CmpOpEq, "docker0\x00"), drop)}, harmless: true},
		"drop for a name prefix":    {family: inet, hook: unix.NF_INET_FORWARD, base: []exprs{rule(is(expr.MetaKeyIIFNAME, expr.CmpOpEq, "wea"), drop)}},
		"drop for all others":       {family: ip, hook: unix.NF_INET_FORWARD, base: []exprs{rule(is(expr.MetaKeyOIFNAME, expr.CmpOpNeq, "weave\x00"), drop)}, harmless: true},
		"drop for another network":  {family: ip, hook: unix.NF_INET_PRE_ROUTING, base: []exprs{rule(to(10, 48), drop)}, harmless: true},
		"drop for part of subnet":   {family: ip, hook: unix.NF_INET_POST_ROUTING, base: []exprs{rule(to(10, 47), drop)}},
		"input":                     {family: ip, hook: input, drops: true, harmless: true},
		"IPv6":                      {family: ip6, hook: unix.NF_INET_FORWARD, drops: true, harmless: true},
		"bridge ports have names":   {family: bridge, hook: unix.NF_INET_PRE_ROUTING, base: []exprs{rule(is(expr.MetaKeyIIFNAME, expr.CmpOpEq, "veth1\x00"), drop)}},
		"bridge drops only ARP":     {family: bridge, hook: unix.NF_INET_PRE_ROUTING, base: []exprs{rule(header(expr.PayloadBaseLLHeader, 12, 8, 6), drop)}, harmless: true},
		"log":                       {family: ip, hook: unix.NF_INET_FORWARD, base: []exprs{{&expr.Log{}}}},
		"accounting":                {family: ip, hook: unix.NF_INET_FORWARD, base: []exprs{{&expr.Counter{}}}},
		"mark":                      {family: ip, hook: unix.NF_INET_PRE_ROUTING, base: []exprs{{&expr.Immediate{Register: 1, Data: make([]byte, 4)}, &expr.Meta{Key: expr.MetaKeyMARK, SourceRegister: true, Register: 1}}}},
		"unknown to the library":    {family: ip, hook: unix.NF_INET_PRE_ROUTING, base: []exprs{{&expr.Immediate{Register: 1, Data: []byte{10, 0, 0, 1}}, &expr.Dup{RegAddr: 1}}}},
		"service":                   {family: ip, hook: unix.NF_INET_PRE_ROUTING, nat: true, base: []exprs{rule(to(10, 96), dnat(10, 32, 0, 5))}},
		"service elsewhere":         {family: ip, hook: unix.NF_INET_PRE_ROUTING, nat: true, base: []exprs{rule(to(10, 96), dnat(10, 48, 0, 5))}, harmless: true},
		"port published by Docker":  {family: ip, hook: unix.NF_INET_PRE_ROUTING, nat: true, base: []exprs{rule(toHost, jump)}, sub: []exprs{rule(web, iptablesDNAT(172, 17, 0, 2))}, harmless: true},
		"port published on overlay": {family: ip, hook: unix.NF_INET_PRE_ROUTING, nat: true, base: []exprs{rule(toHost, jump)}, sub: []exprs{rule(web, iptablesDNAT(10, 32, 0, 2))}},
	} {
		h, err := l.Host(name)
		require.NoError(t, err)
		conn := new(nftables.Conn)
		base := &nftables.Chain{Name: "base", Type: nftables.ChainTypeFilter, Hooknum: &c.hook, Priority: nftables.ChainPriorityFilter}
		base.Table = conn.AddTable(&nftables.Table{Family: c.family, Name: "filter"})
		if c.nat {
			base.Type, base.Table.Name = nftables.ChainTypeNAT, "nat"
			conn.AddTable(base.Table)
		}
		if c.drops {
			base.Policy = new(nftables.ChainPolicyDrop)
		}
		for chain, rules := range map[*nftables.Chain][]exprs{conn.AddChain(base): c.base, conn.AddChain(&nftables.Chain{Name: "sub", Table: base.Table}): c.sub} {
			for _, r := range rules {
				conn.AddRule(&nftables.Rule{Table: chain.Table, Chain: chain, Exprs: r})
			}
		}
		var rules *Ruleset
		require.NoError(t, h.Do(conn.Flush), name)
		require.NoError(t, h.Do(func() (err error) { rules, err = Read(); return err }), name)
		err = rules.Check(traffic)
		require.Equal(t, c.harmless, err == nil, "%s: %v", name, err)

		err = rules.Check(Traffic{Bridge: traffic.Bridge, Subnet: traffic.Subnet})
		require.Equal(t, c.harmless || c.family != bridge, err == nil, "%s, without br_netfilter: %v", name, err)
	}
}

func TestLargeRulesetFailsTheProof(t *testing.T) {
	h, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	require.NoError(t, h.Do(func() error {
		conn, err := nftables.New(nftables.AsLasting())
		if err != nil {
			return err
		}
		defer conn.CloseLasting()
		table := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyIPv4, Name: "large"})
		for i := 0; i <= maxChains && err == nil; i++ {
			conn.AddChain(&nftables.Chain{Table: table, Name: strconv.Itoa(i)})
			if i%50 == 0 || i == maxChains { // a larger batch overflows the socket's buffer
				err = conn.Flush()
			}
		}
		return err
	}))
	var rules *Ruleset
	require.NoError(t, h.Do(func() (err error) { rules, err = Read(); return err }))
	require.ErrorContains(t, rules.Check(traffic), "chains are too many to check")
}

func FuzzParse(f *testing.F) {
	encode := func(attrs ...netlink.Attribute) []byte { b, _ := netlink.MarshalAttributes(attrs); return b }
	head := []byte{unix.NFPROTO_IPV4, 0, 0, 0}
	hook := encode(netlink.Attribute{Type: unix.NFTA_HOOK_HOOKNUM, Data: binary.BigEndian.AppendUint32(nil, unix.NF_INET_FORWARD)})
	for _, e := range rule(to(10, 32), dnat(10, 32, 0, 1), iptablesDNAT(10, 32, 0, 1), do(expr.VerdictJump, "")) {
		b, _ := expr.Marshal(unix.NFPROTO_IPV4, e)
		f.Add(append(head, encode(netlink.Attribute{Type: unix.NFTA_CHAIN_HOOK, Data: hook})...),
			append(head, encode(netlink.Attribute{Type: unix.NFTA_RULE_EXPRESSIONS, Data: encode(netlink.Attribute{Type: 1, Data: b})})...))
	}
	f.Fuzz(func(t *testing.T, chain, rule []byte) {
		if r, err := parse([]netlink.Message{{Data: chain}}, []netlink.Message{{Data: rule}}); err == nil {
			_ = r.Check(traffic)
			for _, c := range r.chains {
				addr := traffic.Subnet.Addr()
				_ = r.accepts(c, Tunnel{Flow: Flow{addr, netip.AddrPortFrom(addr, 6784)}}.packetAt(c, stateNew))
				newWalk(r, c, Class{IPv6: true, Protocol: unix.IPPROTO_TCP, State: New, Return: NoRoute}.packetAt(c), nil).run()
			}
		}
		if elements := parseElements([]netlink.Message{{Data: rule}}); len(elements) > 0 {
			(&set{elements: elements}).lookup(exactly(chain))
		}
		info := matchInfo(rule)
		port, addr := exactly([]byte{0x1a, 0x80}), make([]bits, 16)
		_, _, _ = info.addrtype(1), info.conntrack(stateNew), info.iprange(addr, addr)
		_, _, _ = info.udp(nil, port), info.tcp(nil, port), info.multiport(port)
	})
}
