package nftacl

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync/atomic"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/internal/kernel/nlmsg"
	"github.com/overweave/overweave/internal/kernel/prereq"
)

// Log receives the denied packets of a table from the kernel.
type Log struct {
	// PortOf, if not nil, makes Read refuse the denied packets of the subjects with Refuse. It returns the bridge port
	// and the MAC address of the workload that has an address, or an empty name.
	PortOf func(netip.Addr) (name string, mac net.HardwareAddr)

	refuser refuser
	conn    *netlink.Conn
	pending []netlink.Message
	lost    atomic.Uint64
}

// Constants of linux/netfilter/nfnetlink_log.h.
const (
	logPacket, logConfig                    = unix.NFNL_SUBSYS_ULOG << 8, unix.NFNL_SUBSYS_ULOG<<8 | 1
	logCommand, logMode, logDelay           = 1, 2, 4 // attributes of logConfig
	logBind, logCopyPacket                  = 1, 2
	logPayloadAttribute, logPrefixAttribute = 9, 10

	logHundredths = 10      // time for which the kernel collects packets, in units of 10 ms
	logBuffer     = 4 << 20 // holds a burst of refusals, each of which occupies a page of memory
	netlinkFixed  = 4       // length of struct nfgenmsg
)

// OpenLog opens the log. Only one process can have it open. The error wraps [unix.EPERM] if another
// process has it open or the caller lacks privileges.
func OpenLog(group uint16, netns int) (*Log, error) {
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, &netlink.Config{NetNS: netns})
	if err != nil {
		return nil, fmt.Errorf("log of denied packets: %w", err)
	}
	_ = conn.SetReadBuffer(logBuffer) // a smaller buffer only loses more of a burst
	mode := append(binary.BigEndian.AppendUint32(nil, snapshot), logCopyPacket, 0)
	header := binary.BigEndian.AppendUint16([]byte{unix.AF_UNSPEC, 0}, group)
	for _, attributes := range [][]byte{
		nlmsg.Attr(logCommand, []byte{logBind}),
		append(nlmsg.Attr(logMode, mode), nlmsg.Attr(logDelay, binary.BigEndian.AppendUint32(nil, logHundredths))...),
	} {
		if _, err := nlmsg.Request(conn, logConfig, netlink.Acknowledge, header, attributes); err != nil {
			if errors.Is(err, unix.EPERM) {
				err = fmt.Errorf("%w: another program is reading it, or privileges are missing", err)
			}
			err = prereq.Explain(err, prereq.Denials)
			return nil, errors.Join(fmt.Errorf("log of denied packets, NFLOG group %d: %w", group, err), conn.Close())
		}
	}
	return &Log{conn: conn}, nil
}

// Read waits for the next denied packet. After Close it returns an error that wraps [os.ErrClosed]. With PortOf, call
// Read until it fails, which releases the socket for refusals.
func (l *Log) Read() (acl.Denial, error) {
	for {
		for len(l.pending) > 0 {
			m := l.pending[0]
			l.pending = l.pending[1:]
			if d, ok := l.handle(m); ok {
				return d, nil
			}
		}
		messages, err := l.conn.Receive()
		if errors.Is(err, unix.ENOBUFS) {
			l.lost.Add(1)
			continue
		}
		if err != nil {
			l.refuser.close()
			return acl.Denial{}, err
		}
		l.pending = messages
	}
}

// Lost returns how often the kernel has dropped messages because they were not read in time.
func (l *Log) Lost() uint64 { return l.lost.Load() }

// Close closes the log. It may be called while Read waits.
func (l *Log) Close() error { return l.conn.Close() }

// handle returns the denial in a message, or refuses the message's packet.
func (l *Log) handle(m netlink.Message) (d acl.Denial, ok bool) {
	attrs := nlmsg.After(netlinkFixed, m.Data)
	packet := attrs.Get(logPayloadAttribute)
	d.Connection, d.SourcePort, ok = parsePacket(packet)
	if !ok || m.Header.Type != logPacket {
		return acl.Denial{}, false
	}
	switch attrs.Get(logPrefixAttribute).Text() {
	case refusePrefix:
		l.refuse(d.Source, packet)
		return acl.Denial{}, false
	case acl.Egress.String():
		d.Direction = acl.Egress
	}
	d.Length = packetLength(packet)
	return d, true
}

func (l *Log) refuse(sender netip.Addr, packet []byte) {
	if l.PortOf == nil {
		return
	}
	if port, mac := l.PortOf(sender); port != "" {
		_ = l.refuser.refuse(port, mac, packet) // the port may be gone, and the packet has been dropped anyway
	}
}

// parsePacket returns the connection that a packet begins, and its source port. ok is false for malformed packets, and for TCP packets that belong to a
// connection.
func parsePacket(b []byte) (c allow.Connection, source uint16, ok bool) {
	var rest []byte
	switch {
	case len(b) >= 20 && b[0]>>4 == 4 && b[0]&15 >= 5:
		c.Source, c.Destination = netip.AddrFrom4([4]byte(b[12:16])), netip.AddrFrom4([4]byte(b[16:20]))
		c.Protocol, rest = allow.Protocol(b[9]), b[min(int(b[0]&15)*4, len(b)):]
	case len(b) >= 40 && b[0]>>4 == 6:
		c.Source, c.Destination = netip.AddrFrom16([16]byte(b[8:24])), netip.AddrFrom16([16]byte(b[24:40]))
		c.Protocol, rest = skipExtensions(b[6], b[40:])
	default:
		return c, 0, false
	}
	switch c.Protocol {
	case allow.TCP:
		const syn, ack = 2, 16
		if len(rest) < 14 || rest[13]&(syn|ack) != syn {
			return c, 0, false
		}
	case allow.UDP, allow.SCTP:
		if len(rest) < 4 {
			return c, 0, false
		}
	default:
		return c, 0, true
	}
	c.Port = binary.BigEndian.Uint16(rest[2:])
	return c, binary.BigEndian.Uint16(rest), true
}

// packetLength returns the length that a valid IP header states. The log holds only the start of a packet.
func packetLength(b []byte) int {
	if b[0]>>4 == 4 {
		return int(binary.BigEndian.Uint16(b[2:]))
	}
	return 40 + int(binary.BigEndian.Uint16(b[4:]))
}

// skipExtensions skips the extension headers of IPv6.
func skipExtensions(next byte, b []byte) (allow.Protocol, []byte) {
	for len(b) >= 8 {
		size := 8 + int(b[1])*8
		switch next {
		case unix.IPPROTO_FRAGMENT:
			size = 8
		case unix.IPPROTO_HOPOPTS, unix.IPPROTO_ROUTING, unix.IPPROTO_DSTOPTS:
		default:
			return allow.Protocol(next), b
		}
		next, b = b[0], b[min(size, len(b)):]
	}
	return allow.Protocol(next), b
}
