package odptest_test

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/gopacket/layers"

	"github.com/overweave/overweave/odp"
)

// This file generates the flows and the packets with which TestSameAsLinux compares connection tracking.

// A conversation generates the packets between two endpoints. Most packets follow the protocol, so that
// connections reach their late states.
type conversation struct {
	generator
	path   path
	proto  uint8
	script []tcpStep // the rest of a regular TCP connection
	next   [2]uint32 // the next sequence number of the client and of the server
	latest []byte
}

type tcpStep struct {
	sender int // 0 for the client, 1 for the server
	flags  string
}

func (g generator) conversation(ipv6 bool) *conversation {
	c := &conversation{generator: g, proto: pick[uint8](g, odp.ProtoTCP, odp.ProtoTCP, odp.ProtoTCP, odp.ProtoUDP, odp.ProtoICMP)}
	addrs := ip4s
	if ipv6 {
		addrs = ip6s
	}
	c.path = path{netip.AddrPortFrom(addrs[0], pick[uint16](g, 1000, 1001)), netip.AddrPortFrom(addrs[1], 80)}
	c.next = [2]uint32{pick(g, 0, 1<<32-20, g.Uint32()), pick(g, 0, g.Uint32())}
	return c
}

// packet returns the next frame and its description.
func (c *conversation) packet() (frame []byte, text string) {
	switch {
	case c.latest != nil && c.oneIn(14):
		return c.icmpError()
	case c.latest != nil && c.oneIn(10):
		return c.latest, "repetition"
	case c.proto == odp.ProtoTCP:
		frame, text = c.segment()
	case c.proto == odp.ProtoUDP:
		p := pick(c.generator, c.path, c.path.back())
		frame, text = p.udp(), fmt.Sprint("UDP ", p)
	default:
		frame, text = c.query()
	}
	c.latest = frame

	if c.oneIn(20) {
		return c.damage(frame), "damaged " + text
	}
	if c.oneIn(20) {
		return slices.Insert(slices.Clone(frame), 12, 0x81, 0, 0, 5), "tagged " + text
	}
	return frame, text
}

// damage changes the checksum or the length in a transport header.
func (c *conversation) damage(frame []byte) []byte {
	frame = slices.Clone(frame)
	header := frame[c.path.transportOffset():]
	switch {
	case c.proto == odp.ProtoUDP && !c.oneIn(3):
		copy(header[4:], []byte{0, pick[byte](c.generator, 7, 8, 13, 14), 0, 0}) // without a checksum
	case c.proto == odp.ProtoTCP && c.oneIn(2):
		// The urgent pointer makes up for the change, so that the checksum stays correct.
		header[12] -= 0x10
		header[18] += 0x10
	default:
		header[7]++
	}
	return frame
}

func (c *conversation) tcpScript() []tcpStep {
	var steps []tcpStep
	if !c.oneIn(6) {
		steps = []tcpStep{{0, "S"}, {1, "SA"}, {0, "A"}}
	}
	for range c.IntN(6) {
		steps = append(steps, tcpStep{c.IntN(2), pick(c.generator, "A", "PA")})
	}

	a := c.IntN(2)
	b := 1 - a
	return append(steps, pick(c.generator,
		[]tcpStep{{a, "FA"}, {b, "A"}, {b, "FA"}, {a, "A"}},
		[]tcpStep{{a, "FA"}, {b, "FA"}, {a, "A"}},
		[]tcpStep{{a, pick(c.generator, "R", "RA")}},
		slices.Repeat([]tcpStep{{a, "A"}}, 5))...)
}

func (c *conversation) segment() (frame []byte, text string) {
	if len(c.script) == 0 {
		c.script = c.tcpScript()
	}
	step := c.script[0]
	regular := !c.oneIn(5)
	if regular {
		c.script = c.script[1:]
	} else {
		step = tcpStep{c.IntN(2), pick(c.generator, "S", "S", "SA", "A", "FA", "R", "RA", "", "F", "SF", "SE", "SU", "SAU", "AU", "FAU", "RU")}
	}

	p := c.path
	if step.sender == 1 {
		p = p.back()
	}
	header := p.tcpHeader(step.flags, c.next[step.sender], c.next[1-step.sender])
	header.Window = mostly[uint16](c.generator, 1000, 0, 5)
	if c.oneIn(12) {
		offset := pick[int32](c.generator, -70000, -1001, -1000, -1, 1, 1000, 1001, 70000)
		*pick(c.generator, &header.Seq, &header.Ack) += uint32(offset)
	}

	var data []byte
	if header.PSH {
		data = make([]byte, 11)
	}
	if regular {
		c.next[step.sender] += uint32(len(data))
		if header.SYN || header.FIN {
			c.next[step.sender]++
		}
	}

	text = fmt.Sprintf("TCP %v [%s] seq %d, ack %d, window %d, %d bytes", p, step.flags, header.Seq, header.Ack, header.Window, len(data))
	return p.frame(layers.IPProtocolTCP, header, data), text
}

// query returns an ICMP message that is not an error.
func (c *conversation) query() (frame []byte, text string) {
	g := c.generator
	kinds := mostly(g, []icmpKind{echoRequest, echoReply}, []icmpKind{solicitation, {40, 200}})
	if c.path.src.Port() == 1001 {
		kinds = pick(g, []icmpKind{{13, 139}, {14, 140}}, []icmpKind{{15, 139}, {16, 140}}, []icmpKind{{17, 139}, {18, 140}})
	}

	sender := g.IntN(2)
	p := []path{c.path, c.path.back()}[sender]
	kind := mostly(g, kinds[sender], kinds[1-sender])
	code, id := mostly[uint8](g, 0, 1), mostly[uint16](g, 7, 8)
	return p.icmp(kind, code, id, make([]byte, 16)), fmt.Sprint("ICMP ", p, kind, code, id)
}

// icmpError returns an error that quotes the latest packet.
func (c *conversation) icmpError() (frame []byte, text string) {
	g := c.generator
	p := pick(g, c.path, c.path.back())
	if !p.is4() || g.oneIn(2) {
		p.src = netip.AddrPortFrom(p.src.Addr().Next().Next(), 0) // a router
	}

	kind := pick(g, unreachable, icmpKind{4, 2}, icmpKind{5, 127}, icmpKind{11, 3}, icmpKind{12, 4})
	quoted := pick(g, 8, 8, 8, 4, 3)
	return p.icmp(kind, 0, 0, p.quote(c.latest, quoted)), fmt.Sprint("ICMP error ", p, kind, quoted)
}

// trackingActions returns actions that track a packet, mostly in the given zone.
func (g generator) trackingActions(zone uint16, ipv6 bool) []odp.Action {
	lookup := odp.CT{Zone: zone}
	commit := func() odp.CT {
		ct := odp.CT{Zone: mostly(g, zone, zone+1), Commit: true, ForceCommit: g.oneIn(12)}
		if g.oneIn(3) {
			ct.Mark, ct.MarkMask = odp.CTMark(g.IntN(16)), pick[odp.CTMark](g, 3, 6, 0xff)
		}
		if g.oneIn(3) {
			i := pick(g, 0, 15)
			ct.Labels[i], ct.LabelsMask[i] = byte(g.IntN(16)), pick[byte](g, 3, 6, 0xff)
		}
		return ct
	}

	var redirect odp.Action = odp.SetBits(odp.IPv4{Dst: ip4s[1]}, odp.IPv4{Dst: ip("255.255.255.255")})
	if ipv6 {
		redirect = odp.SetBits(odp.IPv6{Dst: ip6s[1]}, odp.IPv6{Dst: ip("::ffff")})
	}

	if !g.oneIn(4) {
		return pick(g, []odp.Action{commit()}, []odp.Action{lookup, odp.Recirc(1), commit()})
	}
	return pick(g,
		[]odp.Action{lookup},
		[]odp.Action{lookup, odp.CTClear{}},
		[]odp.Action{commit(), odp.CTClear{}, commit()},
		[]odp.Action{commit(), lookup},
		[]odp.Action{odp.CT{Zone: zone + 1}, commit()},
		[]odp.Action{lookup, odp.Clone{commit()}},
		[]odp.Action{odp.Clone{commit()}, lookup},
		[]odp.Action{lookup, redirect, commit()})
}
