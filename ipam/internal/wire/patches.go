package wire

import (
	"encoding/binary"

	"github.com/overweave/overweave/internal/format/cursor"
	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/mesh/peer"
)

// Patches holds the changed parts of a ring.
type Patches struct {
	Ring uint64 // the result of [ring.Ring.ID]
	List []ring.Patch
}

// wirePatches is a wireState with few fields, because gob sends the type definitions with every message.
// A peer that does not know the field Patches takes the message for a request for its state.
type wirePatches struct {
	Now     int64
	Contact uint64
	Patches []byte
}

// append encodes the ID of the ring in 8 bytes, and a list of (tokens, distance to the end, next version).
// Lists, tokens and distances are encoded as in [Compact]. The first token of a patch is measured from the end of
// the previous patch, or from 0.
func (p *Patches) append(b []byte) []byte {
	b = binary.BigEndian.AppendUint64(b, p.Ring)
	b = binary.AppendUvarint(b, uint64(len(p.List)))
	var end addr.Addr
	for _, x := range p.List {
		b = appendTokens(b, end, x.Tokens)
		b = appendDistance(b, x.End.Sub(x.Tokens[len(x.Tokens)-1].At))
		b = binary.AppendUvarint(b, uint64(x.Next))
		end = x.End
	}
	return b
}

// decodePatches checks only the encoding. [ring.Ring.Apply] validates the positions.
func decodePatches(b []byte) (*Patches, error) {
	const least = 1 + peer.NameSize + 3 + 2 // a patch with one token
	d := reader{cursor.New(b)}
	p := &Patches{Ring: d.BigEndian(8)}
	var end addr.Addr
	for range d.count(least) {
		tokens := d.tokens(end)
		if !d.Require(len(tokens) > 0) {
			break
		}
		end = tokens[len(tokens)-1].At.Add(d.distance())
		p.List = append(p.List, ring.Patch{Tokens: tokens, End: end, Next: d.version()})
	}
	if err := d.end("patches"); err != nil {
		return nil, err
	}
	return p, nil
}
