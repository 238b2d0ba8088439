package conntrack

import (
	"net/netip"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// This file decodes ctnetlink messages. A busy host produces tens of thousands of them per second,
// so the decoder does not allocate, unlike the decoders of the netlink libraries.

// Attribute types and values from linux/netfilter/nfnetlink_conntrack.h and nf_conntrack_common.h.
const (
	attrOriginal, attrReply                 = 1, 2
	attrStatus, attrProtoInfo               = 3, 4
	attrTimeout, attrMark                   = 7, 8
	attrCountersOriginal, attrCountersReply = 9, 10
	attrID, attrZone, attrTimestamp         = 12, 18, 20

	tupleIP, tupleProto                                      = 1, 2
	ipv4Source, ipv4Destination, ipv6Source, ipv6Destination = 1, 2, 3, 4
	protoNumber, protoSourcePort, protoDestinationPort       = 1, 2, 3
	protoICMPID, protoICMPv6ID                               = 4, 7
	protoICMPType, protoICMPv6Type                           = 5, 8
	countersPackets, countersBytes                           = 1, 2
	protoInfoTCP, tcpState                                   = 1, 1
	timestampStart                                           = 1

	statusDying                = 1 << 9
	tcpSynSent, tcpSynReceived = 1, 2
	tcpFinWait, tcpLastAck     = 4, 6 // with CLOSE_WAIT between them
	tcpTimeWait, tcpClose      = 7, 8

	headerLen = 4 // struct nfgenmsg
)

// Bits in the status of an entry.
const (
	StatusExpected       = 1 << 0 // a helper, for example for FTP, has announced the connection
	StatusSeenReply      = 1 << 1
	StatusAssured        = 1 << 2 // the kernel does not recycle the entry when its table is full
	StatusConfirmed      = 1 << 3 // the entry is in the table, because its first packet has passed all hooks
	StatusDestinationNAT = 1 << 5
)

// A Tuple identifies the packets of one direction. The ports are 0 for protocols without ports.
type Tuple struct {
	Source, Destination netip.AddrPort
	Protocol, ICMPType  uint8
}

// Within reports whether both addresses are in a subnet.
func (t Tuple) Within(subnet netip.Prefix) bool {
	return subnet.Contains(t.Source.Addr()) && subnet.Contains(t.Destination.Addr())
}

// A Key identifies an entry. The kernel derives the ID from the entry's memory address, so a
// connection that reuses the ports of its predecessor can have the same ID, but not the same start.
type Key struct {
	Original Tuple
	ID       uint32
	Start    int64 // nanoseconds since 1970; 0 if the kernel has no timestamps
}

// Counters count the IP packets of one direction.
type Counters struct{ Packets, Bytes uint64 }

// An Entry is a tracked connection.
type Entry struct {
	Key
	Reply          Tuple
	Sent, Received Counters
	Mark           uint32
	Timeout        uint32 // the whole seconds until the entry expires
	Counted        bool   // false if the kernel created the entry before accounting was enabled
	Replied        bool
	Status         uint32 // IPS_*
	Dying          bool   // the kernel is deleting the entry
	TCPState       uint8  // TCP_CONNTRACK_*; 0 for other protocols
	Ended          bool   // the rule set that is being asked has ended the connection; set only by Review

	message []byte
}

// Translated reports whether NAT changes an address or a port of the connection.
func (e *Entry) Translated() bool {
	return e.Original.Source != e.Reply.Destination || e.Original.Destination != e.Reply.Source
}

// Opening reports whether a TCP connection waits for its handshake.
func (e *Entry) Opening() bool { return e.TCPState == tcpSynSent || e.TCPState == tcpSynReceived }

// HalfClosed reports whether a TCP connection has seen a FIN, but has not ended yet.
func (e *Entry) HalfClosed() bool { return tcpFinWait <= e.TCPState && e.TCPState <= tcpLastAck }

// Closed reports whether a TCP connection has ended.
func (e *Entry) Closed() bool { return e.TCPState == tcpTimeWait || e.TCPState == tcpClose }

// Parse decodes the payload of a ctnetlink message. It reports false for a malformed entry.
func Parse(b []byte) (e Entry, ok bool) {
	for kind, value := range nlmsg.After(headerLen, b).All() {
		switch kind {
		case attrOriginal:
			e.Original = parseTuple(value, false)
		case attrReply:
			e.Reply = parseTuple(value, true)
		case attrStatus:
			status := value.Number()
			e.Status, e.Replied, e.Dying = uint32(status), status&StatusSeenReply != 0, status&statusDying != 0
		case attrProtoInfo:
			e.TCPState = uint8(value.Get(protoInfoTCP).Get(tcpState).Number())
		case attrCountersOriginal:
			e.Sent, e.Counted = parseCounters(value), true
		case attrCountersReply:
			e.Received = parseCounters(value)
		case attrTimeout:
			e.Timeout = uint32(value.Number())
		case attrMark:
			e.Mark = uint32(value.Number())
		case attrID:
			e.ID = uint32(value.Number())
		case attrTimestamp:
			e.Start = int64(value.Get(timestampStart).Number())
		}
	}
	e.message = b
	return e, e.Original.valid() && e.Reply.valid()
}

func (t Tuple) valid() bool { return t.Source.IsValid() && t.Destination.IsValid() }

func parseCounters(b nlmsg.Value) Counters {
	return Counters{Packets: b.Get(countersPackets).Number(), Bytes: b.Get(countersBytes).Number()}
}

// parseTuple decodes a tuple. An ICMP identifier becomes the port of the host that sent the query.
func parseTuple(b nlmsg.Value, isReply bool) (t Tuple) {
	var source, destination netip.Addr
	var sourcePort, destinationPort uint16
	for kind, value := range b.Get(tupleIP).All() {
		switch kind {
		case ipv4Source, ipv6Source:
			source, _ = netip.AddrFromSlice(value)
		case ipv4Destination, ipv6Destination:
			destination, _ = netip.AddrFromSlice(value)
		}
	}
	for kind, value := range b.Get(tupleProto).All() {
		isID := kind == protoICMPID || kind == protoICMPv6ID
		switch {
		case kind == protoNumber:
			t.Protocol = uint8(value.Number())
		case kind == protoICMPType, kind == protoICMPv6Type:
			t.ICMPType = uint8(value.Number())
		case kind == protoSourcePort, isID && !isReply:
			sourcePort = uint16(value.Number())
		case kind == protoDestinationPort, isID:
			destinationPort = uint16(value.Number())
		}
	}
	t.Source, t.Destination = netip.AddrPortFrom(source, sourcePort), netip.AddrPortFrom(destination, destinationPort)
	return t
}
