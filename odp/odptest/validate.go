package odptest

import (
	"errors"
	"fmt"
	"math/bits"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/odp"
)

// This file decides which keys, masks and actions Linux refuses with EINVAL. It omits the mistakes that
// package odp reports without sending a request.

const (
	minEtherType = 0x0600 // smaller values are the lengths of IEEE 802.2 frames
	typeTEB      = 0x6558 // transparent Ethernet bridging
	maxLabels    = 3
	ctStateBits  = 0xff
)

// parseKey returns the fields of a flow key, and reports whether the key is valid.
func parseKey(b []byte) (key fields, ok bool) {
	keys, err := odp.KeyData(b).Keys()
	if err != nil {
		return nil, false
	}
	key, ok = flatten(b, false)
	ok = ok && (key[keyEthernet] != nil || key[layer3] != nil)
	ok = ok && (key[keyMPLS] == nil || key[labelCount] != nil)
	// The EtherType of a VLAN needs a tag, unless it follows the two tags that the kernel parses.
	ok = ok && (!isVLAN(key.etherType()) || key[layer3] != nil || key[innerTag] != nil)
	return key, ok && !slices.ContainsFunc(untag(keys), func(k odp.Key) bool { return !validHeader(k) || !validMetadata(k) })
}

// parseMask returns the fields of the mask for a key, and reports whether the mask is valid.
func parseMask(b []byte, key fields) (mask fields, ok bool) {
	masks, err := odp.KeyData(b).Keys()
	if err != nil {
		return nil, false
	}
	mask, ok = flatten(b, true)
	for _, m := range untag(masks) {
		switch m := m.(type) {
		case odp.CTState:
			ok = ok && m <= ctStateBits
		case odp.Tunnel:
			ok = ok && consistentTunnel(m)
		}
	}
	for _, tag := range []field{outerTag, innerTag} {
		if key[tag] != nil && key.at(tag, 2)&(tagPresent>>8) == 0 {
			ok = false // package odp always sends a mask for the headers after a tag, even a truncated tag
		}
	}
	// The kernel stores the original tuple of a connection in the same place as neighbour discovery.
	return mask, ok && (mask[keyCTTupleIPv6] == nil || key[keyND] == nil)
}

func validHeader(k odp.Key) bool {
	switch k := k.(type) {
	case odp.EtherType:
		return k >= minEtherType
	case odp.IPv4:
		return k.Frag <= odp.FragLater
	case odp.IPv6:
		return k.Frag <= odp.FragLater
	case odp.ARP:
		return k.Op <= 0xff
	case odp.MPLS:
		return len(k) <= maxLabels
	}
	return true
}

func validMetadata(k odp.Key) bool {
	switch k := k.(type) {
	case odp.InPort:
		return k < maxPorts
	case odp.CTState:
		return k <= ctStateBits
	case odp.Tunnel:
		return validTunnel(k)
	case odp.UnknownKey, odp.PacketType:
		return false
	}
	return true
}

func validTunnel(t odp.Tunnel) bool { return consistentTunnel(t) && (t.Dst.IsValid() || t.InfoBridge) }

// consistentTunnel reports whether t has one address family and at most one kind of options.
func consistentTunnel(t odp.Tunnel) bool {
	geneve, erspan := len(t.Geneve) > 0, len(t.ERSPAN) > 0
	mixed := t.Src.IsValid() && t.Dst.IsValid() && t.Src.Is4() != t.Dst.Is4()
	return !mixed && len(t.Unknown) == 0 && !(geneve && erspan) && !(t.VXLAN && (geneve || erspan))
}

// validGeneve reports whether the lengths in a list of options add up.
func validGeneve(options []byte) bool {
	for len(options) > 0 {
		n := 4 + 4*int(options[3]&0x1f) // decoding has checked that the length is a multiple of 4
		if n > len(options) {
			return false
		}
		options = options[n:]
	}
	return true
}

// checkActions returns an error unless encoded actions are safe for every packet that has a masked key.
func checkActions(b []byte, key fields) error {
	list, err := odp.ActionData(b).Actions()
	if err != nil {
		return err
	}
	h := headers{key: key, etherType: key.etherType(), tagged: key.at(outerTag, 2)&(tagPresent>>8) != 0}
	h.labels = bits.OnesCount8(key.at(labelCount, 0))
	if a := h.firstInvalid(list); a != nil {
		return fmt.Errorf("action %v has an invalid value, or needs a header that the match does not guarantee", a)
	}
	return nil
}

// headers describes a packet at one point in a list of actions, as far as the kernel can predict it.
type headers struct {
	key       fields        // as matched; actions do not change it
	etherType odp.EtherType // after any VLAN tags; zero if unknown
	ethernet  bool
	tagged    bool
	labels    int
}

func (h headers) allow(list []odp.Action) bool { return h.firstInvalid(list) == nil }

// firstInvalid returns the first invalid action of a list, or nil. The effects of the actions do not
// outlast the list.
func (h headers) firstInvalid(list []odp.Action) odp.Action {
	h.ethernet = h.key.at(layer3, 0) == 0 // even in a nested list, Linux starts from the match
	for _, a := range list {
		if !h.apply(a) {
			return a
		}
	}
	return nil
}

// apply reports whether an action is valid, and records its effect.
func (h *headers) apply(action odp.Action) bool {
	switch a := action.(type) {
	case odp.Output:
		return a < maxPorts
	case odp.Hash:
		return a.Algorithm <= odp.HashSymL4
	case odp.Set:
		return h.allowSet(a.Key, nil)
	case odp.SetMasked:
		return h.allowSet(a.Value(), a.Mask())
	case odp.CT:
		return validCT(a, h.key.etherType())
	case odp.Sample:
		return h.allow(a.Actions)
	case odp.Clone:
		return h.allow(a)
	case odp.DecTTL:
		return h.allow(a)
	case odp.CheckPktLen:
		return h.allow(a.Greater) && h.allow(a.LessEqual)
	case odp.UnknownAction:
		return false
	}
	return h.pushOrPop(action)
}

// pushOrPop is apply for the actions that add or remove a header. It accepts all other actions.
func (h *headers) pushOrPop(action odp.Action) (ok bool) {
	switch a := action.(type) {
	case odp.PushVLAN:
		ok, h.tagged = h.ethernet && isVLAN(a.Type), true
	case odp.PopVLAN:
		ok, h.tagged = h.ethernet, false
	case odp.PushEth:
		ok, h.ethernet = !h.ethernet, true
	case odp.PopEth:
		ok, h.ethernet = h.ethernet && !h.tagged, false
	case odp.PushMPLS:
		ok = h.pushLabel(a.Type, true)
	case odp.AddMPLS:
		ok = h.pushLabel(a.Type, a.Layer3)
	case odp.PopMPLS:
		ok = !h.tagged && isMPLS(h.etherType) && (a != typeTEB || !h.ethernet)
		if h.labels--; h.labels == 0 || !isMPLS(odp.EtherType(a)) {
			h.etherType = 0 // the kernel has not parsed the payload, so later actions must not touch it
		}
	case odp.PushNSH:
		ok = (h.ethernet || slices.Contains(nshPayloads, h.etherType)) && validNSH(a)
		h.ethernet = false
	case odp.PopNSH:
		const nextProto, ethernet = 7, 3 // an offset in the attribute, and a value
		next := h.key.at(keyNSH, nextProto)
		ok, h.ethernet = h.etherType == odp.TypeNSH && next >= 1 && int(next) <= len(nshPayloads), next == ethernet
	default:
		return true
	}
	return ok
}

// nshPayloads lists the EtherTypes for the next protocols 1 to 5 of RFC 8300.
var nshPayloads = []odp.EtherType{odp.TypeIPv4, odp.TypeIPv6, typeTEB, odp.TypeNSH, odp.TypeMPLS}

func validNSH(a odp.PushNSH) bool {
	const maxMetadata = 248
	if len(a.MD2) > 0 {
		return a.MDType == 2 && len(a.MD2) <= maxMetadata
	}
	return a.MDType == 1
}

// pushLabel adds an MPLS label in front of the network header, or else in front of the whole frame.
func (h *headers) pushLabel(typ odp.EtherType, beforeNetwork bool) bool {
	known := isIP(h.etherType) || isMPLS(h.etherType) || h.etherType == odp.TypeARP || h.etherType == odp.TypeRARP
	if !beforeNetwork && h.ethernet {
		h.labels, h.ethernet = 0, false
	}
	h.labels++
	h.etherType = typ
	return isMPLS(typ) && (!beforeNetwork || known && !h.tagged)
}

// allowSet reports whether a header or metadata may be overwritten. A nil mask selects all bits.
func (h *headers) allowSet(value, mask odp.Key) bool {
	proto, frag := h.key.at(keyIPv4, 8)|h.key.at(keyIPv6, 36), odp.Frag(h.key.at(keyIPv4, 11)|h.key.at(keyIPv6, 39))
	// The protocol and the fragment type of an IP header are read-only.
	switch v := value.(type) {
	case odp.Priority, odp.SkbMark:
		return true
	case odp.Tunnel:
		return validTunnel(v) && validGeneve(v.Geneve)
	case odp.Ethernet:
		return h.ethernet
	case odp.MPLS:
		return isMPLS(h.etherType)
	case odp.IPv4:
		if m, masked := mask.(odp.IPv4); masked {
			return h.etherType == odp.TypeIPv4 && m.Proto == 0 && m.Frag == 0
		}
		return h.etherType == odp.TypeIPv4 && v.Proto == proto && v.Frag == frag
	case odp.IPv6:
		if m, masked := mask.(odp.IPv6); masked {
			return h.etherType == odp.TypeIPv6 && m.Proto == 0 && m.Frag == 0
		}
		return h.etherType == odp.TypeIPv6 && v.Proto == proto && v.Frag == frag
	case odp.TCP:
		return isIP(h.etherType) && proto == odp.ProtoTCP
	case odp.UDP:
		return isIP(h.etherType) && proto == odp.ProtoUDP
	case odp.SCTP:
		return isIP(h.etherType) && proto == odp.ProtoSCTP
	}
	return false
}

// validCT reports whether a CT action is valid in a flow that matches an EtherType.
func validCT(a odp.CT, typ odp.EtherType) bool {
	if !isIP(typ) || len(a.Unknown) > 0 {
		return false
	}
	n := a.NAT
	if n == nil {
		return true
	}
	fits := func(a netip.Addr) bool { return !a.IsValid() || a.Is4() == (typ == odp.TypeIPv4) }
	hasOptions := n.MaxIP.IsValid() || n.MaxPort != 0 || n.Persistent || n.Hash || n.Random
	return fits(n.MinIP) && fits(n.MaxIP) && len(n.Unknown) == 0 && (n.Src || n.Dst || !hasOptions)
}

func isIP(typ odp.EtherType) bool   { return typ == odp.TypeIPv4 || typ == odp.TypeIPv6 }
func isMPLS(typ odp.EtherType) bool { return typ == odp.TypeMPLS || typ == odp.TypeMPLSMC }

// checkExecute returns an error unless the metadata and the actions of a packet are valid.
func checkExecute(p Packet) error {
	metadata, err := p.Key.Keys()
	if err != nil || slices.ContainsFunc(metadata, func(k odp.Key) bool { return !validMetadata(k) }) {
		return errors.New("the packet's metadata has an invalid value")
	}
	frame := p.Packet
	typ, raw := layer3Type(p.Key)
	if raw {
		frame = withEthernet(typ, frame)
	}
	if len(frame) < ethernetLen || raw && !validHeader(typ) {
		return errors.New("the packet has neither an Ethernet header nor a valid EtherType")
	}
	key, _ := flatten(Key(parse(frame).keys...), false)
	if raw {
		key[layer3] = []byte{1}
	}
	return checkActions(p.Actions, key)
}
