// Package block defines the layout of the IPv6 addresses that are derived from peer names, and the
// notices that peers exchange about them. Section 1 of docs/protocol/ipv6.md specifies both.
package block

import (
	"crypto/sha256"
	"encoding/binary"
	"net/netip"
	"strings"

	"github.com/overweave/overweave/mesh/peer"
)

const (
	// SubnetBits is the length of the longest subnet prefix. The peer name follows it.
	SubnetBits = 64
	// Bits is the prefix length of a peer's block.
	Bits = SubnetBits + 8*peer.NameSize
)

// Is6 reports whether addr is an IPv6 address, and not an IPv4 address in IPv6 notation.
func Is6(addr netip.Addr) bool { return addr.Is6() && !addr.Is4In6() }

// Of returns the block of a peer in a subnet.
func Of(subnet netip.Prefix, name peer.Name) netip.Prefix {
	b := subnet.Masked().Addr().As16()
	binary.BigEndian.PutUint64(b[8:], uint64(name)<<16)
	return netip.PrefixFrom(netip.AddrFrom16(b), Bits)
}

// Owner returns the peer name in an address, or zero for an IPv4 address.
func Owner(addr netip.Addr) peer.Name {
	if !Is6(addr) {
		return 0
	}
	b := addr.As16()
	return peer.Name(binary.BigEndian.Uint64(b[8:]) >> 16)
}

// UniqueLocal returns the /48 in fd00::/8 for the cluster whose IPv4 ring was first divided among
// seeds, which are in ascending order. The result must be the same in every release.
func UniqueLocal(universe netip.Prefix, seeds []peer.Name) netip.Prefix {
	text := []byte("overweave ula " + universe.String())
	for _, name := range seeds {
		text = append(text, " "+name.String()...)
	}
	sum, b := sha256.Sum256(text), [16]byte{0xfd}
	copy(b[1:6], sum[:])
	return netip.PrefixFrom(netip.AddrFrom16(b), 48)
}

// A Notice says that a peer has a range or, if Prefix is a single address, uses that address.
type Notice struct {
	Peer   peer.Name
	Prefix netip.Prefix
}

// String returns the notice as a key of the replicated map.
func (n Notice) String() string { return n.Peer.String() + " " + n.Prefix.String() }

// ParseNotice is the inverse of [Notice.String].
func ParseNotice(key string) (n Notice, ok bool) {
	name, prefix, _ := strings.Cut(key, " ")
	var errName, errPrefix error
	n.Peer, errName = peer.Parse(name)
	n.Prefix, errPrefix = netip.ParsePrefix(prefix)
	return n, errName == nil && errPrefix == nil && n.Peer.IsValid() && Is6(n.Prefix.Addr())
}
