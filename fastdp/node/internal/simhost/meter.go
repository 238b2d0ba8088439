package simhost

import (
	"net/netip"
	"sync/atomic"
)

const (
	tcpHeaders = 52       // IPv4 and TCP, with timestamps
	tcpSegment = 536 - 12 // the mesh's segment size, less the timestamps

	espOverhead = 8 + 8 + 2 + 16 // header, IV, trailer and ICV of AES-GCM
	espAlign    = 4
)

// A Meter counts the IP bytes from and to one host, as a mobile operator does. It assumes that each TCP
// segment is acknowledged, and leaves out TCP's handshakes. ESP counts as UDP.
type Meter struct {
	addr     netip.Addr
	UDP, TCP atomic.Int64
}

// Meter starts to count the traffic of a host. It stops the previous Meter.
func (n *Network) Meter(h *Host) *Meter {
	m := &Meter{addr: h.addr}
	n.meter.Store(m)
	return m
}

// sees reports whether the meter counts the packets between two addresses. m may be nil.
func (m *Meter) sees(from, to netip.Addr) bool { return m != nil && (from == m.addr || to == m.addr) }

func (m *Meter) countUDP(from, to netip.Addr, packetLen int) {
	if m.sees(from, to) {
		m.UDP.Add(int64(packetLen))
	}
}

// countESP adds the bytes by which ESP lengthens a datagram with the given payload.
func (m *Meter) countESP(from, to netip.Addr, payloadLen int) {
	padding := (espAlign - (payloadLen+espOverhead)%espAlign) % espAlign
	m.countUDP(from, to, espOverhead+padding)
}

func (m *Meter) countTCP(from, to netip.Addr, written int) {
	if m.sees(from, to) {
		segments := (written + tcpSegment - 1) / tcpSegment
		m.TCP.Add(int64(written + 2*segments*tcpHeaders))
	}
}
