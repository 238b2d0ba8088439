package translate

import (
	"encoding/binary"
	"hash/fnv"
	"net/netip"

	"github.com/overweave/overweave/fastdp/internal/quota"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/odp"
)

// Kind is the purpose of a flow. All flows of a kind match the same fields, and match them exactly.
type Kind uint8

const (
	// KindSource matches frames of a local port by their source address. KindToPeer or KindFromPort follows.
	KindSource Kind = iota + 1
	// KindToPeer matches frames of any local port to a MAC address at another peer.
	KindToPeer
	// KindFromPort matches frames of a local port to all other destinations: local and unknown MAC addresses, and groups.
	KindFromPort
	// KindTunnelSource matches frames from a tunnel for this peer by their source address. KindDeliver or KindFlood follows.
	KindTunnelSource
	// KindDeliver matches frames from any tunnel to a local MAC address.
	KindDeliver
	// KindFlood matches frames from a tunnel to all other destinations.
	KindFlood
	// KindRelay matches frames from a tunnel for another peer.
	KindRelay
	// KindUserPort matches frames from the port of the user-space overlays.
	KindUserPort
	numKinds
)

// These names appear in the status, so they must not change.
var kindNames = [numKinds]string{"", "source", "to_peer", "from_port", "arrive", "deliver", "spread", "relay", "user"}

// String returns the name of the kind in the status.
func (k Kind) String() string { return kindNames[k] }

// Stages are the recirculation IDs of frames.
const (
	StageFirst  = 0
	StageLocal  = 1 // a frame of a local port with a valid source
	StageTunnel = 2 // a frame from a tunnel with a valid source
)

func (k Kind) stage() odp.RecircID {
	switch k {
	case KindToPeer, KindFromPort:
		return StageLocal
	case KindDeliver, KindFlood:
		return StageTunnel
	}
	return StageFirst
}

// MatchesSource reports whether flows match the source address, not the destination address.
func (k Kind) MatchesSource() bool { return k == KindSource || k == KindTunnelSource }

// MatchesPort reports whether flows match the input port.
func (k Kind) MatchesPort() bool { return k != KindToPeer && k != KindDeliver }

// matchesTunnel reports whether flows match VNI and outer addresses.
func (k Kind) matchesTunnel() bool { return k == KindTunnelSource || k == KindFlood || k == KindRelay }

// matchesProto reports whether flows for broadcasts and IP groups match the protocol.
func (k Kind) matchesProto() bool { return k == KindFromPort || k == KindFlood }

// FlowKey holds the fields that a flow matches. It is comparable. Fields that the kind does not
// match are zero.
type FlowKey struct {
	Kind  Kind
	Port  uint32 // input port
	MAC   overlay.MAC
	VNI   VNI
	Outer Outer
	VLANs VLANs
	Proto Proto
}

// VLANs holds the EtherTypes of a frame's VLAN tags, or 0 for an absent tag. Flows match the
// presence of tags, but not their VLAN IDs or priorities.
type VLANs struct{ First, Second odp.EtherType }

// normalized returns the key without the fields that its kind does not match.
func (k FlowKey) normalized() FlowKey {
	if !k.Kind.MatchesPort() {
		k.Port = 0
	}
	if !k.Kind.matchesTunnel() {
		k.VNI, k.Outer = 0, Outer{}
	}
	if k.Kind == KindRelay {
		k.MAC = overlay.MAC{}
	}
	if !k.Kind.matchesProto() {
		k.Proto = Proto{}
	}
	return k
}

// FromTunnel reports whether the flow matches the frames from one tunnel.
func (k FlowKey) FromTunnel() bool { return k.Kind.matchesTunnel() }

// Overlaps reports whether another flow with the same MAC address could match the same frames. Such
// flows must not be installed together, because it is undefined which of them the kernel uses.
func (k FlowKey) Overlaps(other FlowKey) bool {
	var kind Kind
	switch k.Kind {
	case KindToPeer:
		kind = KindFromPort
	case KindFromPort:
		kind = KindToPeer
	case KindDeliver:
		kind = KindFlood
	case KindFlood:
		kind = KindDeliver
	default:
		return false
	}
	return other.Kind == kind && other.VLANs == k.VLANs
}

// needsSlowPath reports whether user space must see every frame of a multicast or broadcast flow.
// That applies to IGMP and MLD, to address resolution, and to frames whose protocol the kernel
// cannot match, such as IEEE 802.2 frames to an IP multicast address.
func (k FlowKey) needsSlowPath() bool {
	return k.Proto.IsMembership() || k.IsResolution() || hasProto(k.MAC) && !k.Proto.Set
}

// Origin returns the origin whose quota the flow counts against. has is false for flows that all
// origins share.
func (k FlowKey) Origin() (o quota.Origin, has bool) {
	switch {
	case k.Kind.matchesTunnel():
		return quota.NeighbourOrigin(k.Outer.Src), true
	case k.Kind.MatchesPort():
		return quota.PortOrigin(k.Port), true
	}
	return 0, false // needs no quota: there is at most one such flow per MAC address
}

// UFID returns the flow's unique identifier in the kernel, which is a hash of the key.
func (k FlowKey) UFID() odp.UFID {
	h := fnv.New128a()
	h.Write(k.appendTo(make([]byte, 0, 80)))
	return odp.UFID(h.Sum(nil))
}

// appendTo appends a unique encoding of the key. It must not change, so that the flows of release 0.9 are recognized.
func (k FlowKey) appendTo(b []byte) []byte {
	set := byte(0)
	if k.Proto.Set {
		set = 1
	}
	b = append(b, byte(k.Kind), k.Proto.IP, k.Proto.ICMP, set)
	b = binary.BigEndian.AppendUint32(b, k.Port)
	b = append(b, k.MAC[:]...)
	b = binary.BigEndian.AppendUint32(b, uint32(k.VNI))
	for _, v := range []odp.EtherType{k.VLANs.First, k.VLANs.Second, k.Proto.Type} {
		b = binary.BigEndian.AppendUint16(b, uint16(v))
	}
	for _, a := range []netip.Addr{k.Outer.Src, k.Outer.Dst} {
		b = append(b, a.AsSlice()...)
	}
	return b
}
