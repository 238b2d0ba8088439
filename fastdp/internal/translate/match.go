package translate

import (
	"net/netip"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/odp"
)

const tagged = odp.VLAN(0x1000) // the bit that is set in every VLAN tag

// Match returns the match of the flow in the kernel.
func (k FlowKey) Match() odp.Match {
	m := odp.Match{odp.Exact(k.Kind.stage())}
	if k.Kind.MatchesPort() {
		m = append(m, odp.Exact(odp.InPort(k.Port)))
	}
	if k.Kind.matchesTunnel() {
		ones := odp.Tunnel{ID: ^uint64(0), Src: allOnes(k.Outer.Src), Dst: allOnes(k.Outer.Dst), Flags: odp.TunnelKey}
		m = append(m, odp.Masked(odp.Tunnel{ID: uint64(k.VNI), Src: k.Outer.Src, Dst: k.Outer.Dst, Flags: odp.TunnelKey}, ones))
	}
	switch {
	case k.Kind == KindRelay: // all MAC addresses
	case k.Kind.MatchesSource():
		m = append(m, odp.Masked(odp.Ethernet{Src: odp.MAC(k.MAC)}, odp.Ethernet{Src: odp.Broadcast()}))
	default:
		m = append(m, odp.Masked(odp.Ethernet{Dst: odp.MAC(k.MAC)}, odp.Ethernet{Dst: odp.Broadcast()}))
	}
	return append(m, k.VLANs.match(k.Proto.match())...)
}

func allOnes(a netip.Addr) netip.Addr {
	return odp.NetMask(netip.PrefixFrom(a, a.BitLen()))
}

// match returns a match for tags around a match for the rest of the frame.
func (t VLANs) match(inner odp.Match) odp.Match {
	for _, typ := range []odp.EtherType{t.Second, t.First} {
		if typ != 0 {
			inner = odp.Match{odp.Exact(typ), odp.Masked(tagged, tagged), odp.Inside(inner)}
		}
	}
	return inner
}

// ParseFlow returns the key of a flow from its match and its UFID; ok is false if the flow is not one of ours.
func ParseFlow(m odp.Match, id odp.UFID) (k FlowKey, ok bool) {
	stage, _, _ := odp.Get[odp.RecircID](m)
	if port, mask, _ := odp.Get[odp.InPort](m); mask == ^odp.InPort(0) {
		k.Port = uint32(port)
	}
	if t, mask, _ := odp.Get[odp.Tunnel](m); mask.ID != 0 {
		k.VNI, k.Outer = VNI(t.ID), Outer{t.Src.Unmap(), t.Dst.Unmap()}
	}
	eth, ethMask, _ := odp.Get[odp.Ethernet](m)
	k.MAC = overlay.MAC(eth.Dst)
	if ethMask.Dst == (odp.MAC{}) {
		k.MAC = overlay.MAC(eth.Src)
	}
	k.VLANs, m = parseVLANs(m)
	if hasProto(k.MAC) {
		k.Proto = protoOf(m)
	}
	for k.Kind = KindSource; k.Kind < numKinds; k.Kind++ { // the UFID tells which kind it is
		if k.Kind.stage() == stage && k.normalized().UFID() == id {
			return k.normalized(), true
		}
	}
	return FlowKey{}, false
}

// parseVLANs reverses VLANs.match.
func parseVLANs(m odp.Match) (t VLANs, inner odp.Match) {
	for _, tag := range []*odp.EtherType{&t.First, &t.Second} {
		v, _, has := odp.Get[odp.VLAN](m)
		typ, _, _ := odp.Get[odp.EtherType](m)
		if !has || v&tagged == 0 {
			return t, m
		}
		*tag = typ
		for _, f := range m {
			if inside, ok := f.Inner(); ok {
				m = inside
				break
			}
		}
	}
	return t, m
}
