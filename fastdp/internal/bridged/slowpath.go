package bridged

import (
	"cmp"
	"encoding/binary"
	"net/netip"
	"sync"

	"github.com/overweave/overweave/fastdp/internal/echo"
	"github.com/overweave/overweave/fastdp/internal/link"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/packet/checksum"
	"github.com/overweave/overweave/internal/packet/ether"
	"github.com/overweave/overweave/mesh/overlay"
)

const (
	ipv4Header  = 20
	ipv6Header  = 40
	udpHeader   = 8
	tcpHeader   = 20
	vxlanHeader = 8
	vxlanFlags  = 0x08 << 24 // the VNI is valid (RFC 7348)
	protoTCP    = 6
	protoUDP    = 17
)

func outerHeader(a netip.Addr) int {
	if a.Is4() {
		return ipv4Header
	}
	return ipv6Header
}

var buffers = sync.Pool{New: func() any { return new([]byte) }}

// Send sends frames from user space through a tunnel. It returns the last error.
//
// The host's firewall may treat offloaded frames differently from the daemon's packets. Sending a probe
// as an offloaded frame needs netlink requests, so links ask for it only until they are established, and
// after [Driver.watchDrops] has raised a doubt.
func (d *Driver) Send(t *translate.Tunnel, packets []translate.Packet) (err error) {
	d.mu.RLock()
	defer d.mu.RUnlock()
	if d.kernel == nil {
		return errNotRunning
	}
	if !t.Resting.Load() {
		chans.Wake(d.active)
	}
	b := buffers.Get().(*[]byte)
	defer buffers.Put(b)
	for _, p := range packets {
		if p.AsOffloaded {
			err = cmp.Or(d.kernel.sendProbe(t.Endpoints(), p.VNI, p.Frame), err)
			continue
		}
		*b = encapsulate((*b)[:0], p.VNI, p.Frame)
		if errSend := d.kernel.send(t.Endpoints(), *b); errSend != nil {
			err = errSend
		}
	}
	return err
}

// SendFromHost calls send with a device that passes frames without addresses into a tunnel. Unlike
// Send, it takes the path of offloaded frames, and works for GSO frames.
func (d *Driver) SendFromHost(t *translate.Tunnel, vni translate.VNI, send func(device string) error) error {
	d.mu.RLock()
	defer d.mu.RUnlock()
	if d.kernel == nil {
		return errNotRunning
	}
	return d.kernel.sendFromHost(t.Endpoints(), vni, send)
}

// encapsulate appends a VXLAN header and a frame to b.
func encapsulate(b []byte, vni translate.VNI, frame []byte) []byte {
	b = binary.BigEndian.AppendUint64(b, vxlanFlags<<32|uint64(vni)<<8)
	return append(b, frame...)
}

// decapsulate returns the parts of a UDP datagram with a VXLAN header. Like the kernel, it rejects
// reserved bits that are set.
func decapsulate(udp []byte) (port uint16, vni translate.VNI, frame []byte, ok bool) {
	if len(udp) < udpHeader+vxlanHeader+overlay.HeaderLen {
		return 0, 0, nil, false
	}
	header := binary.BigEndian.Uint64(udp[udpHeader:])
	ok = header>>32 == vxlanFlags && byte(header) == 0
	return binary.BigEndian.Uint16(udp[2:]), translate.VNI(uint32(header) >> 8), udp[udpHeader+vxlanHeader:], ok
}

// packet passes a frame to the switch if a flow of the Open vSwitch back end would accept it.
func (d *Driver) packet(from translate.Outer, udp []byte, scratch *[1]overlay.Frame) {
	port, vni, frame, ok := decapsulate(udp)
	if !ok {
		d.count.odd.Add(1)
		return
	}
	if link.Unaddressed(frame) {
		if t := d.connectionOf(frame); t != nil && t.Outer == from.Reversed() {
			d.suspect()                                   // the rules should have marked it
			if binary.BigEndian.Uint16(frame[12:]) == 0 { // only probe can judge the checksum of a self-test
				t.Receive(frame)
			}
		}
		return
	}
	if echo.IsReserved(overlay.MAC(frame)) {
		d.keeper.Echoed(frame)
		return
	}

	tr := d.translator
	k := translate.FlowKey{Kind: translate.KindRelay, Port: tr.Ports.Load().Tunnels[port], VNI: vni, Outer: from}
	t := tr.TunnelFrom(k)
	src, dst, known := tr.Peers(vni)
	segments, usable := finish(frame, d.cfg.MTU)
	if !known || !usable {
		d.count.odd.Add(1)
		return
	}

	mac := overlay.MAC(frame)
	at, learned := tr.Forwarder.Station(mac)
	relay := dst != tr.Forwarder.Self()
	scratch[0] = overlay.Frame{Data: frame, Src: src, Dst: dst, Segments: segments}

	// A frame for a local address cannot loop; see translate.Translator.DeliverStray.
	endsHere := !relay && learned && at == dst
	if t == nil {
		d.receiveWithoutLink(k, &scratch[0], endsHere)
		return
	}
	if (!endsHere && tr.FailsReversePath(t, src)) || (relay && len(tr.Translate(k).Actions) == 0) {
		d.count.loops.Add(1)
		return
	}
	if !relay && !learned && !mac.IsGroup() {
		d.suspect() // the bridge may know the address
	}

	d.count.misses.Add(1)
	t.Received.Add(1, uint64(len(frame)))
	t.Deliver(scratch[:])
}

// receiveWithoutLink handles a frame from a tunnel whose link has closed. When this host moves its frames from
// a retained tunnel to another path, the kernel stops accepting the responses, but the peer may not have moved yet.
func (d *Driver) receiveWithoutLink(k translate.FlowKey, f *overlay.Frame, endsHere bool) {
	tr := d.translator
	tunnel, isRetained := tr.Retained.Load().Tunnels[tr.Ingress(k)]
	if !endsHere || !isRetained || tunnel.Peer != f.Src || tr.Evicted(f.Src, k.Outer.Src) {
		d.count.odd.Add(1)
		return
	}

	d.count.misses.Add(1)
	tr.Forwarder.Hooks().Retained.Receive(f)
}

func (d *Driver) connectionOf(frame []byte) *translate.Tunnel {
	uid, ok := d.cfg.ConnUID(frame)
	if !ok {
		return nil
	}
	d.count.heartbeats.Add(1)
	return d.translator.Tunnels.Connection(uid)
}

// probe passes a frame to its link, as it would have arrived over a wire.
func (d *Driver) probe(frame []byte, partial bool, segment int) {
	if !link.Unaddressed(frame) {
		return
	}
	var segments overlay.Segments
	if segment > 0 {
		segments = overlay.Segments{Protocol: overlay.TCP4, Size: uint16(segment), Transport: overlay.HeaderLen + ipv4Header}
	} else if partial {
		finish(frame, len(frame))
	}
	s, err := overlay.NewSegmenter(frame, segments)
	for n := 0; err == nil && s.NextLen() > 0 && n < 2; n++ { // a self-test has two segments
		part := make([]byte, s.NextLen())
		s.Next(part)
		if t := d.connectionOf(part); t != nil {
			t.Receive(part)
		}
	}
}

// finish completes the TCP or UDP checksum of a frame if it is partial, or describes the frame as a
// GSO frame if it also exceeds the MTU. Such frames come from GRO and from virtual interfaces. A raw
// socket does not report them, but their checksum field holds the sum of the pseudo header. If a
// complete checksum happens to have that value, computing it again does not change it.
//
// ok is false for a UDP GSO frame, because the length of its datagrams is unknown.
func finish(frame []byte, mtu int) (s overlay.Segments, ok bool) {
	etherType, ip := ether.Payload(frame)
	var l4 int
	var proto byte
	var addresses []byte
	switch p := frame[ip:]; {
	case len(p) >= ipv4Header && etherType == ether.TypeIPv4 && binary.BigEndian.Uint16(p[6:])&0x3fff == 0:
		l4, proto, addresses, s.Protocol = ip+max(int(p[0]&15)*4, ipv4Header), p[9], p[12:20], overlay.TCP4
	case len(p) >= ipv6Header && etherType == ether.TypeIPv6:
		l4, proto, addresses, s.Protocol = ip+ipv6Header, p[6], p[8:40], overlay.TCP6
	}
	field := 16
	if proto == protoUDP {
		field = 6
	}
	if proto != protoTCP && proto != protoUDP || len(frame) < l4+field+2 ||
		binary.BigEndian.Uint16(frame[l4+field:]) != ^checksum.Final(checksum.Sum(addresses, uint32(proto)+uint32(len(frame)-l4))) {
		return overlay.Segments{}, true
	}
	if len(frame)-ip <= mtu {
		return overlay.Segments{}, overlay.CompleteChecksum(frame, l4, field) == nil
	}
	if proto == protoUDP {
		return overlay.Segments{}, false
	}
	s.Transport, s.Size = uint16(l4), uint16(mtu-(l4-ip)-max(int(frame[l4+12]>>4)*4, tcpHeader))
	_, err := overlay.NewSegmenter(frame, s)
	return s, err == nil
}
