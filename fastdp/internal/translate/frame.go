package translate

import (
	"time"

	"github.com/overweave/overweave/fastdp/internal/quota"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/odp"
)

// FrameKey has the fields of a frame that flows can match.
type FrameKey struct {
	Port     uint32 // input port
	Stage    odp.RecircID
	Dst, Src overlay.MAC
	Tunneled bool
	VNI      VNI
	Outer    Outer
	VLANs    VLANs
	Proto    Proto // of broadcasts and of frames to an IP multicast group
}

// ParseFrame reads the key of an upcall; ok is false if it lacks a field that every frame has, or has a malformed one.
func ParseFrame(d odp.KeyData) (f FrameKey, ok bool) {
	var t odp.Tunnel
	eth, hasEth := d.Ethernet()
	port, hasPort := d.InPort()
	tunneled, err := d.Tunnel(&t)
	if !hasEth || !hasPort || err != nil || t.ID > maxVNI {
		return f, false
	}
	f = FrameKey{
		Port: port, Dst: overlay.MAC(eth.Dst), Src: overlay.MAC(eth.Src),
		Tunneled: tunneled, VNI: VNI(t.ID), Outer: Outer{t.Src.Unmap(), t.Dst.Unmap()},
	}
	stage, _ := d.RecircID()
	f.Stage = odp.RecircID(stage)
	f.VLANs, d = parseTags(d)
	if hasProto(f.Dst) {
		f.Proto = parseProto(d)
	}
	return f, true
}

// parseTags returns the EtherTypes of the VLAN tags, and the key of the encapsulated packet.
func parseTags(d odp.KeyData) (t VLANs, inner odp.KeyData) {
	for _, tag := range []*odp.EtherType{&t.First, &t.Second} {
		inside, nested := d.Encap()
		if v, has := d.VLAN(); !has || v&tagged == 0 || !nested {
			return t, d
		}
		*tag, _ = d.EtherType()
		d = inside
	}
	return t, d
}

func parseProto(d odp.KeyData) (p Proto) {
	p.Type, p.Set = d.EtherType()
	if v4, ok := d.IPv4(); ok {
		p.IP = v4.Proto
	}
	if v6, ok := d.IPv6(); ok {
		p.IP = v6.Proto
	}
	if keys, err := d.Keys(); p.Type == odp.TypeIPv6 && p.IP == odp.ProtoICMPv6 && err == nil {
		for _, key := range keys {
			if icmp, ok := key.(odp.ICMPv6); ok {
				p.ICMP = icmp.Type
			}
		}
	}
	return p
}

// Origin returns where the frame entered the datapath.
func (f *FrameKey) Origin() quota.Origin {
	if f.Tunneled {
		return quota.NeighbourOrigin(f.Outer.Src)
	}
	return quota.PortOrigin(f.Port)
}

// Source returns the peer at which a frame entered the overlay; ok is false if its short ID is unknown.
func (t *Translator) Source(f *FrameKey) (src peer.Name, ok bool) {
	if !f.Tunneled {
		return t.Forwarder.Self(), true
	}

	return t.Forwarder.Routes().Named(f.VNI.Src())
}

// Decide returns the forwarding decision for a frame; ok is false if one of the peers in its VNI is unknown.
func (t *Translator) Decide(f *FrameKey) (d vswitch.Decision, ok bool) {
	if !f.Tunneled {
		return t.Forwarder.Outbound(f.Dst), true
	}
	src, dst, ok := t.Peers(f.VNI)
	if !ok {
		return d, false
	}
	return t.Forwarder.Inbound(src, dst, f.Dst), true
}

// Snoop is like Decide for an IGMP or MLD frame. It also learns the group memberships that the
// frame reports.
func (t *Translator) Snoop(f *FrameKey, packet []byte, now time.Time) (d vswitch.Decision, ok bool) {
	if !f.Tunneled {
		return t.Forwarder.CapturedFrame(now, packet), true
	}
	src, dst, ok := t.Peers(f.VNI)
	if !ok {
		return d, false
	}
	return t.Forwarder.ReceivedFrame(now, src, dst, packet), true
}
