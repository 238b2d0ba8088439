// Package nla encodes and decodes netlink attributes without allocating.
//
// The netlink libraries allocate for each message, which is too costly for every upcall and flow.
package nla

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
)

// HeaderLen is the length of the header before an attribute's payload.
const HeaderLen = 4

// typeMask removes the two flag bits (nested, network byte order) from a type.
const typeMask = 0x3fff

// ErrMalformed is wrapped by all errors of an Iterator.
var ErrMalformed = errors.New("malformed netlink attributes")

// ErrTooLong is the error of an Encoder when a payload does not fit the 16 bits of an attribute's length.
var ErrTooLong = errors.New("netlink attribute longer than 65535 bytes")

// Align returns n rounded up to the alignment of attributes and messages.
func Align(n int) int { return (n + 3) &^ 3 }

// Iterator iterates over encoded attributes. It stops at the first malformed one; see Err.
type Iterator struct {
	rest []byte
	typ  uint16
	data []byte
	err  error
}

// Iterate returns an iterator over the attributes in b.
func Iterate(b []byte) Iterator { return Iterator{rest: b} }

// Next advances to the next attribute and reports whether there is one.
func (it *Iterator) Next() bool {
	if it.err != nil || len(it.rest) == 0 {
		return false
	}
	if len(it.rest) < HeaderLen {
		it.err = fmt.Errorf("%w: %d bytes are left", ErrMalformed, len(it.rest))
		return false
	}
	n := int(binary.NativeEndian.Uint16(it.rest))
	if n < HeaderLen || n > len(it.rest) {
		it.err = fmt.Errorf("%w: length %d with %d bytes left", ErrMalformed, n, len(it.rest))
		return false
	}
	it.typ = binary.NativeEndian.Uint16(it.rest[2:]) & typeMask
	it.data = it.rest[HeaderLen:n:n]
	it.rest = it.rest[min(Align(n), len(it.rest)):]
	return true
}

// Type returns the current attribute's type without its flag bits.
func (it *Iterator) Type() uint16 { return it.typ }

// Data returns the current attribute's payload, which aliases the slice given to Iterate.
func (it *Iterator) Data() []byte { return it.data }

// Err returns the error that stopped the iteration, or nil if it is complete.
func (it *Iterator) Err() error { return it.err }

// Encoder appends attributes to B. Err holds the first error, after which B is not valid.
type Encoder struct {
	B   []byte
	Err error
}

// Fail sets Err unless it is already set.
func (e *Encoder) Fail(err error) {
	if e.Err == nil {
		e.Err = err
	}
}

// Begin appends the header of an attribute. The caller appends the payload, and then calls End with the mark.
func (e *Encoder) Begin(typ uint16) (mark int) {
	mark = len(e.B)
	e.B = binary.NativeEndian.AppendUint16(e.B, 0)
	e.B = binary.NativeEndian.AppendUint16(e.B, typ)
	return mark
}

// End completes the attribute that begins at mark.
func (e *Encoder) End(mark int) {
	n := len(e.B) - mark
	if n > math.MaxUint16 {
		e.Fail(ErrTooLong)
		return
	}
	binary.NativeEndian.PutUint16(e.B[mark:], uint16(n))
	for ; n%4 != 0; n++ {
		e.B = append(e.B, 0)
	}
}

// Bytes appends an attribute with payload p.
func (e *Encoder) Bytes(typ uint16, p []byte) {
	m := e.Begin(typ)
	e.B = append(e.B, p...)
	e.End(m)
}

// String appends a string with a terminating NUL.
func (e *Encoder) String(typ uint16, s string) {
	m := e.Begin(typ)
	e.B = append(e.B, s...)
	e.B = append(e.B, 0)
	e.End(m)
}

// Flag appends an attribute without payload.
func (e *Encoder) Flag(typ uint16) { e.End(e.Begin(typ)) }

// U8 appends one byte.
func (e *Encoder) U8(typ uint16, v uint8) {
	m := e.Begin(typ)
	e.B = append(e.B, v)
	e.End(m)
}

// U16 appends a value in the machine's byte order.
func (e *Encoder) U16(typ, v uint16) {
	m := e.Begin(typ)
	e.B = binary.NativeEndian.AppendUint16(e.B, v)
	e.End(m)
}

// U32 appends a value in the machine's byte order.
func (e *Encoder) U32(typ uint16, v uint32) {
	m := e.Begin(typ)
	e.B = binary.NativeEndian.AppendUint32(e.B, v)
	e.End(m)
}

// U64 appends a value in the machine's byte order.
func (e *Encoder) U64(typ uint16, v uint64) {
	m := e.Begin(typ)
	e.B = binary.NativeEndian.AppendUint64(e.B, v)
	e.End(m)
}

// U32s appends an array in the machine's byte order.
func (e *Encoder) U32s(typ uint16, vs []uint32) {
	m := e.Begin(typ)
	for _, v := range vs {
		e.B = binary.NativeEndian.AppendUint32(e.B, v)
	}
	e.End(m)
}

// BE16 appends a value in network byte order.
func (e *Encoder) BE16(typ, v uint16) {
	m := e.Begin(typ)
	e.B = binary.BigEndian.AppendUint16(e.B, v)
	e.End(m)
}
