package overlay

import (
	"slices"

	"github.com/overweave/overweave/mesh/peer"
)

// BPDUFeatureKey is the handshake key with which a peer announces that it forwards spanning tree
// frames (BPDUs). Its value is "1".
const BPDUFeatureKey = "OverweaveBPDU"

// spanningTree is the destination address of BPDUs.
var spanningTree = MAC{0x01, 0x80, 0xc2, 0x00, 0x00, 0x00}

// floodBPDU floods a BPDU to the neighbours that announced BPDUFeatureKey. Other peers would deliver
// BPDUs but never send any, and RSTP blocks a port on which BPDUs travel in only one direction.
func (f *Forwarder) floodBPDU(d Decision) Decision {
	unsupported := func(hop peer.Name) bool {
		b := f.links.Get(hop)
		return b == nil || !b.bpdus
	}
	d.Flood = f.Routes().Flood(d.Source)
	if slices.ContainsFunc(d.Flood, unsupported) {
		d.Flood = slices.DeleteFunc(slices.Clone(d.Flood), unsupported)
	}
	if len(d.Flood) == 0 && !d.Local {
		return Decision{Drop: DropSpanning}
	}
	return d
}
