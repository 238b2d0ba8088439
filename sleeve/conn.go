package sleeve

import (
	"net/netip"

	"github.com/overweave/overweave/sleeve/internal/udp"
)

// MaxDatagram is the maximum UDP payload over IPv4, 65507 bytes.
const MaxDatagram = udp.MaxDatagram

// Message is a datagram together with its source or destination address.
type Message = struct {
	// Data is the UDP payload. ReadBatch uses its capacity as the buffer and sets its length.
	Data []byte
	// Remote is the peer's address. The zone of an IPv6 address is an interface index.
	Remote netip.AddrPort
	// Local is the source address for sending. If it is the zero Addr, the routing table selects the
	// address. ReadBatch may set it to the address at which the datagram arrived, as [Socket] does on
	// Linux. A host with several uplinks behind NAT needs that to answer probes.
	Local netip.Addr
	// DontFragment sets the don't-fragment bit when sending. ReadBatch does not set it.
	DontFragment bool
	// Class holds DSCP and ECN, as in the IPv6 traffic class or the IPv4 TOS field. ReadBatch sets it
	// if the Conn is a [ClassConn].
	Class uint8
	// Segment is set by ReadBatch and ignored when sending. If it is not zero, Data holds several
	// datagrams from the same peer. Each has Segment bytes, except that the last may be shorter.
	Segment int
}

// Conn sends and receives datagrams on one local port. [Socket] implements it with the host's
// network stack, and package sleevetest implements it in memory. A Conn is safe for concurrent use,
// with at most one reader per queue.
type Conn interface {
	// Queues returns the number of receive queues, which is constant and at least one. All
	// datagrams from a peer are delivered to the same queue, in order of arrival.
	Queues() int

	// ReadBatch waits for datagrams in a queue, fills msgs with the available datagrams, and
	// returns their number, which is at least one if err is nil. Buffers should have a capacity of
	// MaxDatagram; longer datagrams are truncated. After Close, the error wraps [net.ErrClosed].
	// After any other error, the Conn remains usable.
	ReadBatch(queue int, msgs []Message) (int, error)

	// WriteBatch sends datagrams from the start of msgs and returns how many it sent, which may be
	// fewer than len(msgs) even without an error. An error refers to the first unsent datagram, and
	// the caller may retry the rest. The error wraps [syscall.EMSGSIZE] if that datagram is too
	// long and has DontFragment set. WriteBatch may block until the socket buffer has room. It does
	// not retain msgs.
	WriteBatch(msgs []Message) (int, error)

	// PathMTU returns the system's estimate of the path MTU to remote, in bytes.
	PathMTU(remote netip.Addr) (int, error)

	// LocalAddr returns the local address and port. The address may be unspecified; a dual-stack
	// Conn returns the IPv6 unspecified address.
	LocalAddr() netip.AddrPort

	// Close unblocks pending calls and releases the port. It is idempotent.
	Close() error
}

// PunchConn is a Conn with two further abilities that help to find direct paths through NAT. With any
// other Conn, a peer behind a symmetric NAT stays relayed to most peers behind NAT.
type PunchConn interface {
	Conn
	// WriteTTL sends m.Data to m.Remote with the given TTL or hop limit. If it cannot set the TTL, it
	// must fail instead of sending the datagram.
	WriteTTL(m Message, ttl int) error
	// OpenSpare opens another Conn on the same address and a free port. It has a single queue, and
	// should be cheap, because hundreds are opened at once. The caller closes it, and uses only its
	// ReadBatch and WriteBatch methods.
	OpenSpare() (Conn, error)
}

// ClassConn is a Conn that can read the traffic class of received datagrams. With any other Conn,
// peers send their datagrams without ECN, because congestion marks would be lost.
type ClassConn interface {
	Conn
	// ReadsClass reports whether ReadBatch sets the Class of messages. It is constant.
	ReadsClass() bool
}
