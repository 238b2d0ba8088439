package odptest

import (
	"encoding/binary"
	"errors"
	"slices"

	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/internal/nla"
)

// Key attributes that need special treatment (enum ovs_key_attr).
const (
	keyEncap       = 1
	keyInPort      = 3
	keyVLAN        = 5
	keyEtherType   = 6
	keyTunnel      = 16
	keyMPLS        = 21
	keyNSH         = 28
	keyIPv6ExtHdrs = 32
)

func keyType(k odp.Key) uint16 { return binary.NativeEndian.Uint16(Key(k)[2:]) & 0x3fff }

func keyPayload(k odp.Key) []byte { return attributes(Key(k))[keyType(k)] }

// attributes indexes netlink attributes by type. The data of a flag is empty but not nil.
func attributes(b []byte) map[uint16][]byte {
	attrs := map[uint16][]byte{}
	for it := nla.Iterate(b); it.Next(); {
		attrs[it.Type()] = append([]byte{}, it.Data()...)
	}
	return attrs
}

// overwrite returns old with the bits in mask taken from value. A nil mask selects all bits.
func overwrite(old, value, mask odp.Key) odp.Key {
	if mask == nil {
		return value
	}
	b, v := keyPayload(old), keyPayload(value)
	for i, m := range keyPayload(mask) {
		b[i] = b[i]&^m | v[i]&m
	}
	keys, _ := Key(odp.UnknownKey{Type: keyType(old), Data: b}).Keys() // the length has not changed
	return keys[0]
}

// matches compares the key of a packet with the key and mask of a flow. As in the kernel, a missing
// attribute counts as zero. It fails if the result depends on a header that parse does not extract.
func matches(packet, key, mask []byte) (bool, error) {
	have, want, masks := attributes(packet), attributes(key), attributes(mask)
	if have[keyVLAN] != nil && want[keyVLAN] == nil {
		return false, nil // the presence of a tag is always matched
	}
	var unsupported error
	for typ, m := range masks {
		ok := true
		switch typ {
		case keyEncap:
			var err error
			if ok, err = matches(have[typ], want[typ], m); err != nil {
				ok, unsupported = true, err
			}
		case keyTunnel:
			haveTunnel, wantTunnel := attributes(have[typ]), attributes(want[typ])
			for field, m := range attributes(m) {
				ok = ok && equalBits(haveTunnel[field], wantTunnel[field], m)
			}
		case keyMPLS, keyNSH, keyIPv6ExtHdrs:
			unsupported = errors.New("odptest: matching on MPLS, NSH or IPv6 extension headers is not supported")
		case keyInPort, keyEtherType: // matched exactly or not at all
			ok = equalBits(nil, m, m) || slices.Equal(have[typ], want[typ])
		default:
			ok = equalBits(have[typ], want[typ], m)
		}
		if !ok {
			return false, nil
		}
	}
	return unsupported == nil, unsupported
}

// equalBits reports whether a and b agree in the bits of mask. An empty mask stands for a flag.
func equalBits(a, b, mask []byte) bool {
	if len(mask) == 0 {
		return (a == nil) == (b == nil)
	}
	diff := make([]byte, max(len(a), len(b), len(mask)))
	copy(diff, a)
	for i := range b {
		diff[i] ^= b[i]
	}
	for i, m := range mask {
		if diff[i]&m != 0 {
			return false
		}
	}
	return true
}
