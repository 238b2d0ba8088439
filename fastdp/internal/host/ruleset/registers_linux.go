package ruleset

import (
	"bytes"

	"golang.org/x/sys/unix"
)

// bits is a byte of which only the bits in the mask known are known.
type bits struct{ value, known byte }

func exactly(data []byte) []bits {
	out := make([]bits, len(data))
	for i, b := range data {
		out[i] = bits{b, 0xff}
	}
	return out
}

// registers are the registers of nftables: the verdict register, and four more of 16 bytes each.
// Nothing is known about the zero value.
type registers [80]bits

// at returns the bytes from a register onwards. Numbers from 8 address the same bytes in units of 4.
func (r *registers) at(number uint32) []bits {
	offset := uint64(number) * 16
	if number >= unix.NFT_REG32_00 {
		offset = uint64(number-unix.NFT_REG32_00)*4 + 16
	}
	return r[min(offset, uint64(len(r))):]
}

// load stores a value in a register. A nil value is unknown, and so is its length. Loading an
// unknown value may also fail in the kernel, which ends the rule.
func (r *registers) load(number uint32, value []bits) match {
	rest := r.at(number)
	if value == nil {
		clear(rest)
		return possibly
	}
	n := copy(rest, value)
	for ; n%4 != 0 && n < len(rest); n++ { // the kernel pads a value to 4 bytes
		rest[n] = bits{known: 0xff}
	}
	return always
}

// masked returns value & mask ^ xor, or nil if the lengths do not fit.
func masked(value []bits, mask, xor []byte) []bits {
	if len(mask) == 0 || len(mask) != len(xor) || len(mask) > len(value) {
		return nil
	}
	out := make([]bits, len(mask))
	for i := range out {
		out[i] = bits{value[i].value&mask[i] ^ xor[i], value[i].known | ^mask[i]}
	}
	return out
}

// bounds returns the least and the greatest number that the first bytes of a value can be, or nil if
// the value is shorter.
func bounds(value []bits, size int) (low, high []byte) {
	if size == 0 || size > len(value) {
		return nil, nil
	}
	low, high = make([]byte, size), make([]byte, size)
	for i, b := range value[:size] {
		low[i], high[i] = b.value&b.known, b.value|^b.known
	}
	return low, high
}

// compare evaluates an NFT_CMP_* operation.
func compare(value []bits, op uint32, data []byte) match {
	if op == unix.NFT_CMP_EQ || op == unix.NFT_CMP_NEQ {
		return equals(value, data).invertedIf(op == unix.NFT_CMP_NEQ)
	}
	holds := func(n []byte) match {
		switch op {
		case unix.NFT_CMP_LT, unix.NFT_CMP_GTE:
			return certainly(bytes.Compare(n, data) < 0).invertedIf(op == unix.NFT_CMP_GTE)
		case unix.NFT_CMP_GT, unix.NFT_CMP_LTE:
			return certainly(bytes.Compare(n, data) > 0).invertedIf(op == unix.NFT_CMP_LTE)
		}
		return possibly
	}
	if low, high := bounds(value, len(data)); low != nil && holds(low) == holds(high) {
		return holds(low)
	}
	return possibly
}

// between reports whether a value is in a range that includes both ends.
func between(value []bits, from, to []byte) match {
	return max(compare(value, unix.NFT_CMP_GTE, from), compare(value, unix.NFT_CMP_LTE, to))
}

func equals(value []bits, data []byte) match {
	if len(data) == 0 || len(data) > len(value) {
		return possibly
	}
	equal := always
	for i, b := range data {
		if (value[i].value^b)&value[i].known != 0 {
			equal = never
		} else if value[i].known != 0xff {
			equal = max(equal, possibly)
		}
	}
	return equal
}
