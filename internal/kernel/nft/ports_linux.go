package nft

import (
	"encoding/binary"
	"slices"

	"github.com/google/nftables"
)

// PortSet adds a set of ports.
func (b *Batch) PortSet(name string, ports ...uint16) {
	b.Set(nftables.Set{Name: name, KeyType: nftables.TypeInetService})
	for _, port := range ports {
		b.Add(name, nftables.SetElement{Key: binary.BigEndian.AppendUint16(nil, port)})
	}
}

// FromPorts adds a set of ports, and returns a match for the packets whose source port is in that set. It does not test
// the protocol, and is meant for the first rule of a chain that all packets pass.
func (b *Batch) FromPorts(set string, ports ...uint16) Expr {
	b.PortSet(set, ports...)
	return slices.Concat(sharesBits(16, ports), In(set, SourcePort))
}

// ToPorts is like [Batch.FromPorts] for the destination port.
func (b *Batch) ToPorts(set string, ports ...uint16) Expr {
	b.PortSet(set, ports...)
	return slices.Concat(sharesBits(0, ports), In(set, DestinationPort))
}

// sharesBits matches if a port has the bits that all the given ports have in common. That rules out most packets for
// half the cost of a lookup. The kernel inlines a mask only for four bytes, so the field covers both ports, and shift
// selects one of them.
func sharesBits(shift int, ports []uint16) Expr {
	common := ^uint16(0)
	for _, port := range ports {
		common &^= port ^ ports[0]
	}

	mask := binary.BigEndian.AppendUint32(nil, uint32(common)<<shift)
	value := binary.BigEndian.AppendUint32(nil, uint32(ports[0]&common)<<shift)
	return Transport(0, 4).Masked(mask...).Is(value...)
}
