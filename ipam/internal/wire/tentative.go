package wire

import (
	"errors"

	"github.com/overweave/overweave/ipam/internal/conflict"
)

var errNested = errors.New("ipam: decode state: nested tentative state")

// wireTentative is a wireState that wraps the state of a peer whose ring is tentative. Weave Net closes the
// connection over a ring with other seeds. It does not know the field Tentative, so it takes the message for a
// request for its state.
type wireTentative struct {
	Now       int64
	Tentative []byte // an encoded wireState
	Idle      bool
	Stored    int64
	Expired   bool
}

func (g *Gob) encodeTentative(s State) []byte {
	w := wireTentative{Now: s.Now, Idle: s.Standing.Idle, Stored: s.Standing.Stored, Expired: s.Standing.Expired}

	s.Standing = conflict.Standing{}
	w.Tentative = g.EncodeState(s)

	return EncodeGob(w)
}

func (g *Gob) decodeTentative(w *wireState) (State, error) {
	s, err := g.decodeState(w.Tentative, true)
	if err != nil || s.Ring == nil {
		return s, err
	}

	s.Standing = conflict.Standing{Tentative: true, Idle: w.Idle, Stored: w.Stored, Expired: w.Expired}
	return s, nil
}
