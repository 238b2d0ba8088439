package topology

import (
	"encoding/binary"
	"fmt"
	"iter"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/peer"
)

// Conn is one connection in a peer's connection list, as that peer reports it.
type Conn struct {
	Remote      peer.Name
	Outbound    bool
	Established bool
	Address     Address
}

// Address is a TCP address in compact form. A canonical "ip:port" is stored in binary. Any other
// text is kept as received, so that it can be forwarded unchanged.
type Address struct {
	kind byte
	raw  string
}

const (
	addrText = iota // also the empty address
	addrV4
	addrV6
)

// MaxAddrText is the maximum length in bytes of an address that is not a canonical "ip:port".
const MaxAddrText = 255

// ParseAddress converts the text form of an address to the compact form.
func ParseAddress(text []byte) (Address, error) {
	if a, ok := parseV4(text); ok {
		return a, nil
	}
	return parseAnyAddress(string(text))
}

// parseV4 parses "1.2.3.4:5", by far the most frequent form.
func parseV4(text []byte) (a Address, ok bool) {
	var raw [6]byte
	for i := range 5 {
		limit, end := 255, byte('.')
		if i == 3 {
			end = ':'
		} else if i == 4 {
			limit = 1<<16 - 1
		}
		v, n := 0, 0
		for n < len(text) && n < 5 && text[n] >= '0' && text[n] <= '9' {
			v, n = v*10+int(text[n]-'0'), n+1
		}
		if n == 0 || v > limit || text[0] == '0' && n > 1 {
			return a, false
		}
		if i == 4 {
			raw[4], raw[5] = byte(v>>8), byte(v)
			return Address{kind: addrV4, raw: string(raw[:])}, n == len(text)
		}
		if n == len(text) || text[n] != end {
			return a, false
		}
		raw[i], text = byte(v), text[n+1:]
	}
	return a, false
}

func parseAnyAddress(text string) (Address, error) {
	if ap, err := netip.ParseAddrPort(text); err == nil {
		if a := AddressOf(ap); a.String() == text {
			return a, nil
		}
	}
	if len(text) > MaxAddrText {
		return Address{}, fmt.Errorf("%w: address of %d bytes", reason.ErrMalformed, len(text))
	}
	return Address{kind: addrText, raw: text}, nil
}

// AddressOf returns the compact form of ap.
func AddressOf(ap netip.AddrPort) Address {
	if !ap.IsValid() {
		return Address{}
	}
	ip := ap.Addr().Unmap()
	var buf [18]byte
	b, kind := buf[:0], byte(addrV4)
	switch {
	case ip.Zone() != "":
		return Address{kind: addrText, raw: netip.AddrPortFrom(ip, ap.Port()).String()}
	case ip.Is4():
		v4 := ip.As4()
		b = append(b, v4[:]...)
	default:
		v6 := ip.As16()
		b, kind = append(b, v6[:]...), addrV6
	}
	return Address{kind: kind, raw: string(binary.BigEndian.AppendUint16(b, ap.Port()))}
}

// AddrPort returns the IP address and port, or the zero value if the address is other text.
func (a Address) AddrPort() netip.AddrPort {
	var ip netip.Addr
	switch {
	case a.kind == addrV4 && len(a.raw) == 6:
		ip = netip.AddrFrom4([4]byte([]byte(a.raw[:4])))
	case a.kind == addrV6 && len(a.raw) == 18:
		ip = netip.AddrFrom16([16]byte([]byte(a.raw[:16])))
	default:
		return netip.AddrPort{}
	}
	port := a.raw[len(a.raw)-2:]
	return netip.AddrPortFrom(ip, uint16(port[0])<<8|uint16(port[1]))
}

// String returns the address as text, as in Weave Net's topology updates.
func (a Address) String() string {
	if a.kind == addrText {
		return a.raw
	}
	return a.AddrPort().String()
}

// ConnList is an immutable list of connections in the encoding that topology deltas use. Each
// element is the remote peer's name, a byte of flags and the address (4+2 bytes, 16+2 bytes, or a
// length byte and text). The list is a single string so that the garbage collector has no pointers
// to follow.
type ConnList string

const (
	connOutbound    = 1 << 0
	connEstablished = 1 << 1
	connKindShift   = 2

	// UsualConnSize is the encoded size of a connection with an IPv4 address.
	UsualConnSize = peer.NameSize + 1 + 6
)

// AppendConn appends a connection to a list under construction.
func AppendConn(b []byte, c Conn) []byte {
	flags := c.Address.kind << connKindShift
	if c.Outbound {
		flags |= connOutbound
	}
	if c.Established {
		flags |= connEstablished
	}
	b = append(c.Remote.AppendBytes(b), flags)
	if c.Address.kind == addrText {
		b = append(b, byte(len(c.Address.raw)))
	}
	return append(b, c.Address.raw...)
}

// nextConn decodes the first connection of a list. It reports false if the list is empty or
// malformed.
func nextConn(l ConnList) (c Conn, rest ConnList, ok bool) {
	const head = peer.NameSize + 1
	if len(l) < head {
		return Conn{}, "", false
	}
	c.Remote = leadingName(l)
	flags := l[head-1]
	c.Outbound, c.Established = flags&connOutbound != 0, flags&connEstablished != 0
	l = l[head:]
	n := 0
	switch c.Address.kind = flags >> connKindShift; c.Address.kind {
	case addrV4:
		n = 6
	case addrV6:
		n = 18
	case addrText:
		if len(l) == 0 {
			return Conn{}, "", false
		}
		n, l = int(l[0]), l[1:]
	default:
		return Conn{}, "", false
	}
	if len(l) < n || c.Remote == 0 {
		return Conn{}, "", false
	}
	c.Address.raw = string(l[:n])
	return c, l[n:], true
}

// leadingName decodes the peer name at the start of b.
func leadingName[T ~string | ~[]byte](b T) peer.Name {
	_ = b[5]
	return peer.Name(b[0])<<40 | peer.Name(b[1])<<32 | peer.Name(b[2])<<24 | peer.Name(b[3])<<16 | peer.Name(b[4])<<8 | peer.Name(b[5])
}

// All iterates over a valid list.
func (l ConnList) All() iter.Seq[Conn] {
	return func(yield func(Conn) bool) {
		for rest := l; len(rest) > 0; {
			c, next, ok := nextConn(rest)
			if !ok || !yield(c) {
				return
			}
			rest = next
		}
	}
}

// Check returns an error if the list is malformed, names a peer twice or has more than MaxPeers
// elements. A list that passes always fits into one message.
func (l ConnList) Check() error {
	n, ascending, last := 0, true, peer.Name(0)
	for rest := l; len(rest) > 0; n++ {
		c, next, ok := nextConn(rest)
		if !ok || n == MaxPeers {
			return fmt.Errorf("%w: connection list", reason.ErrMalformed)
		}
		ascending = ascending && c.Remote > last
		last, rest = c.Remote, next
	}
	if !ascending && l.repeats() {
		return fmt.Errorf("%w: connection list with a peer twice", reason.ErrMalformed)
	}
	return nil
}

// repeats reports whether a peer is named twice.
func (l ConnList) repeats() bool {
	var names []peer.Name
	for c := range l.All() {
		names = append(names, c.Remote)
	}
	slices.Sort(names)
	n := len(names)
	return len(slices.Compact(names)) < n
}

// Len returns the number of connections.
func (l ConnList) Len() (n int) {
	for range l.All() {
		n++
	}
	return n
}

// MaxPeers is the maximum number of peers in a topology, and so in a connection list.
const MaxPeers = 1 << 14
