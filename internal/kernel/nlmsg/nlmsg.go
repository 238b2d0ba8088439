// Package nlmsg sends the netlink requests for which the libraries have no function, and decodes
// attributes without allocating.
package nlmsg

import (
	"bytes"
	"encoding/binary"
	"iter"
	"slices"

	"github.com/mdlayher/netlink"
)

// Request sends a message whose payload consists of parts, and returns the responses. The message must
// ask for a response or an acknowledgement.
//
// There is no deadline. The kernel handles a request during the system call that sends it, which a deadline
// cannot interrupt. It would only leave the response unread, to be taken for the response to the next request.
func Request(c *netlink.Conn, kind netlink.HeaderType, flags netlink.HeaderFlags, parts ...[]byte) ([]netlink.Message, error) {
	return c.Execute(netlink.Message{Header: netlink.Header{Type: kind, Flags: netlink.Request | flags}, Data: slices.Concat(parts...)})
}

// Header returns a struct ifinfomsg, ifaddrmsg or ndmsg, which all have a family and a device index.
func Header(size int, family byte, index int) []byte {
	b := make([]byte, size)
	b[0] = family
	binary.NativeEndian.PutUint32(b[4:], uint32(index))
	return b
}

// Index returns the device index of a payload that starts with a [Header].
func Index(payload []byte) int { return After(4, payload).Int() }

const headerLen = 4 // struct nlattr

// Attr encodes an attribute. The value must be shorter than 64 KiB, and may consist of further attributes.
func Attr(kind uint16, value ...[]byte) []byte {
	data := slices.Concat(value...)
	header := binary.NativeEndian.AppendUint16(binary.NativeEndian.AppendUint16(nil, uint16(headerLen+len(data))), kind)
	return slices.Concat(header, data, make([]byte, -len(data)&3))
}

// A Value is the value of an attribute, or a list of attributes. A missing attribute is nil.
type Value []byte

// After returns the attributes that follow the fixed header of a payload.
func After(size int, payload []byte) Value { return payload[min(size, len(payload)):] }

// All iterates over a list of attributes, and stops at the first malformed attribute.
func (v Value) All() iter.Seq2[uint16, Value] {
	return func(yield func(uint16, Value) bool) {
		const typeMask = 0x3fff
		for rest := v; len(rest) >= headerLen; {
			size := int(binary.NativeEndian.Uint16(rest))
			if size < headerLen || size > len(rest) || !yield(binary.NativeEndian.Uint16(rest[2:])&typeMask, rest[headerLen:size]) {
				return
			}
			rest = rest[min((size+3)&^3, len(rest)):]
		}
	}
}

// Get returns the value of an attribute in a list.
func (v Value) Get(want uint16) Value {
	for kind, value := range v.All() {
		if kind == want {
			return value
		}
	}
	return nil
}

// Text decodes a string.
func (v Value) Text() string { return string(bytes.TrimRight(v, "\x00")) }

// Int decodes a 32-bit number in the machine's byte order. It returns 0 for a shorter value.
func (v Value) Int() int {
	if len(v) < 4 {
		return 0
	}
	return int(int32(binary.NativeEndian.Uint32(v)))
}

// Number decodes a big-endian number of any size.
func (v Value) Number() (n uint64) {
	for _, digit := range v {
		n = n<<8 | uint64(digit)
	}
	return n
}
