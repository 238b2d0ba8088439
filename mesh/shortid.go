package mesh

import (
	"encoding/binary"
	"fmt"

	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// When two peers claim one short ID, the peer with the higher name has to move, and all kernel flows to and
// from that peer are rewritten. Among 3,000 peers, every third newcomer would do that to a running peer. A
// newcomer's neighbour therefore checks the ID during the handshake, before any other peer has seen the claim.

// shortIDSize is the length of a verdict that suggests a short ID. A refusal is always longer.
const shortIDSize = 2

// checkShortID returns the body of the verdict for an accepted peer. If that peer is new and its short ID is
// taken, the body is a free ID, and the claim is removed from the peer's features.
func (g *nameGuard) checkShortID(n *neighbour) (body []byte) {
	f := &n.Session.Remote
	if !n.Delta || !f.Renumber || instanceOf(n).Outranks(g.self(n)) { // if both peers are new, the first to start keeps its ID
		return nil
	}
	<-g.loop.Do(func() {
		if id, ok := g.topo.OtherShortID(f.Name, f.ShortID); ok {
			f.ShortID, f.HasShortID = 0, false
			body = binary.BigEndian.AppendUint16(nil, uint16(id))
		}
	})
	return body
}

// parseFreeShortID parses the result of checkShortID. It returns nil for an empty body.
func parseFreeShortID(body []byte) (*peer.ShortID, error) {
	if len(body) == 0 {
		return nil, nil
	}
	if len(body) != shortIDSize || peer.ShortID(binary.BigEndian.Uint16(body)) > peer.MaxShortID {
		return nil, fmt.Errorf("%w: short ID %x in verdict", reason.ErrMalformed, body)
	}
	return new(peer.ShortID(binary.BigEndian.Uint16(body))), nil
}

// renumber adopts the short ID that the first neighbour has suggested, if any. It runs on the loop.
func (g *nameGuard) renumber(n *neighbour) {
	if n.freeShortID == nil || g.joined.Load() != 0 {
		return
	}
	g.cfg.Log.Info("short ID is taken, using another", "old", g.topo.Own().ShortID, "new", *n.freeShortID)
	g.topo.SetOwn(func(own *topology.Entry) { own.ShortID = *n.freeShortID })
}
