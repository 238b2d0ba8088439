// Package floodfilter lets a leaf tell its neighbours in which networks it has members, so that they do not
// send it the flooded frames of other networks. The source MAC address of a frame identifies its network; see
// package netmac. Section 13.6 of docs/protocol/weavenet-overlay.md specifies the message.
package floodfilter

import (
	"net/netip"
	"slices"

	"github.com/overweave/overweave/internal/packet/netmac"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// MaxSubnets limits the subnets of a filter, because each flooded frame is compared with all of them.
	MaxSubnets = 64

	flagDefault = 1
	prefixLen   = 5 // an IPv4 address and the length of its prefix
)

// A Filter lists the networks whose flooded frames a peer needs. It is immutable. A nil *Filter
// passes every frame.
type Filter struct {
	Range   netip.Prefix   // the IPv4 range of all named networks
	Default bool           // the peer has members in the default network
	Subnets []netip.Prefix // of the named networks in which the peer has members
}

// Passes reports whether the peer needs the flooded frames from a MAC address.
func (f *Filter) Passes(source overlay.MAC) bool {
	if f == nil {
		return true
	}

	member := netmac.Addr(source[:])
	if !f.Range.Contains(member) {
		return f.Default
	}
	return slices.ContainsFunc(f.Subnets, func(p netip.Prefix) bool { return p.Contains(member) })
}

// Equal reports whether two filters have the same fields. Either may be nil.
func (f *Filter) Equal(other *Filter) bool {
	if f == nil || other == nil {
		return f == other
	}
	return f.Range == other.Range && f.Default == other.Default && slices.Equal(f.Subnets, other.Subnets)
}

// Encode returns the message for a filter, whose prefixes must be IPv4. The message for nil is empty.
func (f *Filter) Encode() []byte {
	if f == nil {
		return nil
	}

	var flags byte
	if f.Default {
		flags = flagDefault
	}

	b := []byte{flags}
	for _, p := range slices.Concat([]netip.Prefix{f.Range}, f.Subnets) {
		b = append(b, p.Addr().AsSlice()...)
		b = append(b, byte(p.Bits()))
	}
	return b
}

// Parse reverses Encode. It returns nil for a message that it does not understand, so that the
// sender gets all frames.
func Parse(b []byte) *Filter {
	if len(b) < 1+prefixLen || len(b) > 1+(1+MaxSubnets)*prefixLen || len(b)%prefixLen != 1 || b[0]&^flagDefault != 0 {
		return nil
	}

	var prefixes []netip.Prefix
	for field := range slices.Chunk(b[1:], prefixLen) {
		p := netip.PrefixFrom(netip.AddrFrom4([4]byte(field)), int(field[4]))
		if !p.IsValid() {
			return nil
		}
		prefixes = append(prefixes, p)
	}
	return &Filter{Range: prefixes[0], Default: b[0] == flagDefault, Subnets: prefixes[1:]}
}

// Filters is the part of a vswitch.Forwarder that handles filters. It is safe for concurrent use.
type Filters interface {
	// Announce sends the filter of this peer to its present and future neighbours. It does not block.
	Announce(*Filter)
	// LeavesToSwitch reports whether a kernel datapath must leave it to the switch to flood the frames
	// for dst to a neighbour, because the neighbour's filter depends on each frame's source.
	LeavesToSwitch(hop peer.Name, dst overlay.MAC) bool
}
