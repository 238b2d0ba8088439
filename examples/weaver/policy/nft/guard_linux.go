package nft

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/policy"
)

// Guard drops frames that a pod sends with a MAC or IP address other than its own. It does so at
// the bridge port, before any other processing. Otherwise a pod could evade its own policies or
// impersonate an allowed pod.
//
// It also drops frames that are neither IP nor ARP, because the packet filter cannot inspect them,
// and packets between IPv6 link-local addresses, except ICMPv6, because no policy can name those
// addresses. A Guard is not safe for concurrent use.
type Guard struct {
	cfg   Config
	table *nftables.Table
	ports map[string]policy.Endpoint
}

// NewGuard returns a Guard without ports. It does not touch the kernel.
func NewGuard(c Config) *Guard {
	c = c.withDefaults()
	return &Guard{cfg: c, table: &nftables.Table{Name: c.Table, Family: nftables.TableFamilyBridge}, ports: map[string]policy.Endpoint{}}
}

// Reset replaces the set of guarded ports in one transaction. The error wraps
// [errors.ErrUnsupported] if the kernel has no nftables support for bridges.
func (g *Guard) Reset(ports []policy.Endpoint) error {
	wanted := map[string]policy.Endpoint{}
	for _, p := range ports {
		if err := check(p); err != nil {
			return err
		}
		wanted[p.Port] = p
	}
	err := g.cfg.commit(func(conn *nftables.Conn) error {
		b := &batch{conn: conn, table: g.table}
		replaceTable(conn, g.table)
		b.guard()
		list := elements{}
		for _, p := range wanted {
			list.port(p)
		}
		for set, elements := range list {
			b.addElements(set, elements)
		}
		return b.err
	})
	if err == nil {
		g.ports = wanted
	}
	return withoutBridgeFamily(err)
}

// withoutBridgeFamily marks the errors by which kernels refuse the bridge family. Recent kernels
// refuse the table with EOPNOTSUPP, which already matches [errors.ErrUnsupported]. Older kernels
// refuse the table with EAFNOSUPPORT, or its base chain with ENOENT.
func withoutBridgeFamily(err error) error {
	if errors.Is(err, unix.EAFNOSUPPORT) || errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("%w (%w)", err, errors.ErrUnsupported)
	}
	return err
}

// Set guards a port. Reset must have succeeded before.
func (g *Guard) Set(p policy.Endpoint) error {
	if err := check(p); err != nil {
		return err
	}
	return g.change(p.Port, &p)
}

// Delete stops guarding a port. It succeeds if the port is not guarded.
func (g *Guard) Delete(name string) error { return g.change(name, nil) }

func (g *Guard) change(name string, p *policy.Endpoint) error {
	before, known := g.ports[name]
	if !known && p == nil {
		return nil
	}
	err := g.cfg.commit(func(conn *nftables.Conn) error {
		b := &batch{conn: conn, table: g.table}
		old, list := elements{}, elements{}
		if known {
			old.port(before)
		}
		if p != nil {
			list.port(*p)
		}
		for set, elements := range old {
			b.removeElements(set, elements)
		}
		for set, elements := range list {
			b.addElements(set, elements)
		}
		return b.err
	})
	if err != nil {
		return err
	}
	if delete(g.ports, name); p != nil {
		g.ports[name] = *p
	}
	return nil
}

// Remove removes all rules, so that no port is guarded. It succeeds if there are no rules.
func (g *Guard) Remove() error {
	clear(g.ports)
	return withoutBridgeFamily(g.cfg.commit(func(conn *nftables.Conn) error {
		conn.AddTable(g.table)
		conn.DelTable(g.table)
		return nil
	}))
}

func check(p policy.Endpoint) error {
	switch {
	case p.Port == "" || len(p.Port) >= unix.IFNAMSIZ:
		return fmt.Errorf("invalid interface name %q", p.Port)
	case len(p.MAC) != 6:
		return fmt.Errorf("port %s: invalid Ethernet address %q", p.Port, p.MAC)
	case slices.ContainsFunc(p.Addrs, func(a netip.Addr) bool { return !a.IsValid() }):
		return errors.New("port " + p.Port + ": invalid address")
	}
	return nil
}

// port adds the elements for a port.
func (e elements) port(p policy.Endpoint) {
	name := make([]byte, unix.IFNAMSIZ)
	copy(name, p.Port)
	mac := append(slices.Clone(p.MAC), 0, 0)
	e.add("ports", nftables.SetElement{Key: name})
	e.add("macs", nftables.SetElement{Key: slices.Concat(name, mac)})
	for i, addr := range p.Addrs {
		if !slices.Contains(p.Addrs[:i], addr) {
			e.add(fmt.Sprintf("addresses%c", familyOf(addr).digit), nftables.SetElement{Key: slices.Concat(name, mac, addr.AsSlice())})
		}
	}
}

const (
	afterPort = firstRegister + 4 // behind the name of a port
	afterMAC  = afterPort + 2

	etherSource, etherType = 6, 12 // offsets in the Ethernet header
	arpMAC, arpAddr        = 8, 14 // of the sender, offsets in the ARP packet

	bridgeFilterPriority = -200
)

// guard adds the rules. Most packets end at one of the first two. The type of a frame with a VLAN tag is that of the tag.
func (b *batch) guard() {
	b.addSet(&nftables.Set{Name: "ports", KeyType: nftables.TypeIFName})
	b.addSet(&nftables.Set{Name: "macs", KeyType: nftables.MustConcatSetType(nftables.TypeIFName, nftables.TypeEtherAddr)})
	for _, f := range families {
		b.addSet(&nftables.Set{
			Name: fmt.Sprintf("addresses%c", f.digit), KeyType: nftables.MustConcatSetType(nftables.TypeIFName, nftables.TypeEtherAddr, f.addr),
		})
	}
	const name = "prerouting"
	chain := b.chain(name)
	chain.Type, chain.Hooknum, chain.Priority = nftables.ChainTypeFilter, nftables.ChainHookPrerouting, nftables.ChainPriorityRef(bridgeFilterPriority)
	b.conn.AddChain(chain)
	port := []expr.Any{&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: firstRegister}}
	mac := field(expr.PayloadBaseLLHeader, etherSource, 6, afterPort)
	v4, v6 := families[0], families[1]
	b.rule(name, frames(unix.ETH_P_IP), port, mac, v4.loadTo(v4.source, afterMAC), inSet("addresses4"), accept())
	b.rule(name, frames(unix.ETH_P_IPV6), port, mac, v6.loadTo(v6.source, afterMAC), inSet("addresses6"), accept())
	b.rule(name, port, []expr.Any{&expr.Lookup{SourceRegister: firstRegister, SetName: "ports", Invert: true}}, accept())

	// An ARP packet has the addresses of its sender twice. The IP address is 0 in a search for duplicates.
	arp := slices.Concat(frames(unix.ETH_P_ARP), port, mac, inSet("macs"), field(expr.PayloadBaseNetworkHeader, arpMAC, 6, afterPort))
	b.rule(name, arp, field(expr.PayloadBaseNetworkHeader, arpAddr, 4, afterMAC), inSet("addresses4"), accept())
	b.rule(name, arp, inSet("macs"), equal(field(expr.PayloadBaseNetworkHeader, arpAddr, 4, firstRegister)[0], 0, 0, 0, 0), accept())

	// Link-local and unspecified addresses are for ICMPv6, and for multicast on the link.
	own := slices.Concat(frames(unix.ETH_P_IPV6), port, mac, inSet("macs"))
	local := []expr.Any{
		field(expr.PayloadBaseNetworkHeader, v6.source, 2, firstRegister)[0],
		&expr.Bitwise{SourceRegister: firstRegister, DestRegister: firstRegister, Len: 2, Mask: []byte{0xff, 0xc0}, Xor: []byte{0, 0}},
		&expr.Cmp{Op: expr.CmpOpEq, Register: firstRegister, Data: []byte{0xfe, 0x80}},
	}
	icmp := equal(&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: firstRegister}, unix.IPPROTO_ICMPV6)
	b.rule(name, own, local, icmp, accept())
	b.rule(name, own, local, equal(field(expr.PayloadBaseNetworkHeader, v6.destination, 1, firstRegister)[0], 0xff), accept())
	b.rule(name, own, equal(field(expr.PayloadBaseNetworkHeader, v6.source, 16, firstRegister)[0], make([]byte, 16)...), icmp, accept())
	b.rule(name, []expr.Any{&expr.Counter{}}, verdict(expr.VerdictDrop, ""))
}

// field loads a part of a header.
func field(base expr.PayloadBase, offset, size, register uint32) []expr.Any {
	return []expr.Any{&expr.Payload{DestRegister: register, Base: base, Offset: offset, Len: size}}
}

// frames matches Ethernet frames of a type.
func frames(kind uint16) []expr.Any {
	return equal(field(expr.PayloadBaseLLHeader, etherType, 2, firstRegister)[0], byte(kind>>8), byte(kind))
}
