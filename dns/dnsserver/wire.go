package dnsserver

import (
	"encoding/binary"
	"slices"
)

// The functions in this file find the fields of a packed message (RFC 1035, section 4.1), so that the
// cache can change them in place. All other bytes then reach the client as the upstream sent them.

const (
	flagAuthoritative = 0x04 // in the third byte of the header
	maxLabel          = 63
	pointerBits       = 0xc0    // mark a compression pointer
	recordHeaderSize  = 10      // type, class, TTL and length, after the name
	minSOASize        = 2 + 5*4 // two names and five numbers
)

type section int

const (
	answerSection section = iota
	authoritySection
	additionalSection
)

// A record is a resource record. Its slices point into the message.
type record struct {
	section          section
	rtype            uint16
	owner, ttl, data []byte
}

// nameAt returns the name at the start of b, without following a compression pointer. It returns nil
// if the name is invalid.
func nameAt(b []byte) (name []byte, compressed bool) {
	for i := 0; i < len(b); i += 1 + int(b[i]) {
		switch {
		case b[i] == 0:
			return b[:i+1], false
		case b[i] >= pointerBits && i+2 <= len(b):
			return b[:i+2], true
		case b[i] > maxLabel:
			return nil, false
		}
	}
	return nil, false
}

// questionName returns the name in the only question of a message. It returns nil if the message has
// no such question, or if the name is compressed.
func questionName(msg []byte) []byte {
	if len(msg) < headerSize || binary.BigEndian.Uint16(msg[4:]) != 1 {
		return nil
	}
	name, compressed := nameAt(msg[headerSize:])
	if compressed || len(msg) < headerSize+len(name)+4 {
		return nil
	}
	return name
}

// eachRecord calls f for the records of a message with one question. It reports whether the message
// consists of exactly the records that its header announces.
func eachRecord(msg []byte, f func(record)) bool {
	name := questionName(msg)
	if name == nil {
		return false
	}
	rest := msg[headerSize+len(name)+4:]
	for s := answerSection; s <= additionalSection; s++ {
		for range binary.BigEndian.Uint16(msg[6+2*s:]) {
			owner, _ := nameAt(rest)
			rest = rest[len(owner):]
			if owner == nil || len(rest) < recordHeaderSize {
				return false
			}
			end := recordHeaderSize + int(binary.BigEndian.Uint16(rest[8:]))
			if end > len(rest) {
				return false
			}
			f(record{section: s, rtype: binary.BigEndian.Uint16(rest), owner: owner, ttl: rest[4:8], data: rest[recordHeaderSize:end]})
			rest = rest[end:]
		}
	}
	return len(rest) == 0
}

// sameName reports whether two results of nameAt are equal except for the case of ASCII letters.
func sameName(a, b []byte) bool {
	if _, compressed := nameAt(a); compressed { // the bytes of a pointer are not letters
		return slices.Equal(a, b)
	}
	return slices.EqualFunc(a, b, func(x, y byte) bool { return toLower(x) == toLower(y) })
}

func toLower(c byte) byte {
	if 'A' <= c && c <= 'Z' {
		return c + 'a' - 'A'
	}
	return c
}
