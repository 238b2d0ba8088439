// Package tcp carries frames over the mesh's own TCP connections, as a last resort on networks that
// block UDP. It needs no further port, and it does not matter which end has dialled.
//
// Package mesh/dataplane adds the overlay to every switch, after all other overlays.
//
// Frames take TCP only while neither a direct link nor a relay works, and they return to UDP as soon
// as it does. Until then the overlay sends nothing and runs no goroutine. Both peers must offer it.
//
// Frames are encrypted whenever the mesh has a password, because the whole connection is. They are
// sent at a lower priority than gossip, and only as fast as the path delivers them. Frames beyond that
// rate are dropped, so that they add about 50 ms to the delay of gossip however heavy the load.
//
// The manual specifies the [wire format].
//
// [wire format]: https://github.com/overweave/overweave/blob/main/docs/protocol/tcp.md
package tcp

import (
	"errors"

	"github.com/overweave/overweave/mesh/overlay"
)

// Name is "tcp", the overlay's name in the handshake.
const Name = "tcp"

// New returns the overlay. It has no state, and can serve any number of switches.
func New() overlay.FallbackOverlay { return carrier{} }

type carrier struct{}

func (carrier) Name() string { return Name }
func (carrier) IsFallback()  {}

func (carrier) Prepare(p overlay.Params) (overlay.Link, error) {
	if p.SendBulk == nil {
		return nil, errors.New("the connection cannot carry frames")
	}
	return newLink(p), nil
}
