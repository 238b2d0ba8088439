// Package checksum computes Internet checksums (RFC 1071).
package checksum

import (
	"encoding/binary"
	"math/bits"
)

// Sum adds the big-endian words of b to s, which has to be less than 1<<31. An odd last byte is the upper half of a word. The result has
// 17 bits.
func Sum(b []byte, s uint32) uint32 {
	wide, carry := uint64(s), uint64(0)
	for ; len(b) >= 32; b = b[32:] { // the sum is modulo 2^16-1, where 2^64 is 1: a carry out of 64 bits counts one
		wide, carry = bits.Add64(wide, binary.BigEndian.Uint64(b), carry)
		wide, carry = bits.Add64(wide, binary.BigEndian.Uint64(b[8:]), carry)
		wide, carry = bits.Add64(wide, binary.BigEndian.Uint64(b[16:]), carry)
		wide, carry = bits.Add64(wide, binary.BigEndian.Uint64(b[24:]), carry)
	}
	for ; len(b) >= 8; b = b[8:] {
		wide, carry = bits.Add64(wide, binary.BigEndian.Uint64(b), carry)
	}
	var tail [8]byte
	copy(tail[:], b)
	wide, carry = bits.Add64(wide, binary.BigEndian.Uint64(tail[:]), carry)
	wide = wide>>32 + wide&0xffffffff + carry
	wide = wide>>32 + wide&0xffffffff
	wide = wide>>16 + wide&0xffff
	return uint32(wide>>16 + wide&0xffff)
}

// Final returns the checksum for a sum.
func Final(s uint32) uint16 {
	for s > 0xffff {
		s = s>>16 + s&0xffff
	}
	return ^uint16(s)
}
