package mesh

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/peer"
)

var errNoNeighbour = fmt.Errorf("%w: no direct connection", gossip.ErrUnreachable)

// Ping measures the round-trip time to a neighbour, which is a peer with a direct connection. The result
// includes the time that the ping waits behind other data on the connection. Ping blocks until the neighbour
// responds, the connection ends or ctx is done.
//
// The error wraps [gossip.ErrUnreachable] if the peer is not a neighbour, which most peers of a sparse mesh
// are not; [Status.Connections] lists the neighbours. It wraps [errors.ErrUnsupported] if the peer runs Weave
// Net, and [ErrClosed] if the router has stopped.
func (r *Router) Ping(ctx context.Context, to peer.Name) (rtt time.Duration, err error) {
	switch n := r.view.Load().neighbours[to]; {
	case n == nil:
		err = errNoNeighbour
	case !n.Delta:
		err = errors.ErrUnsupported
	default:
		rtt, err = n.RoundTrip(ctx)
	}
	switch {
	case err == nil:
		return rtt, nil
	case r.hasStopped():
		err = ErrClosed
	case errors.Is(err, reason.ErrClosing):
		err = errNoNeighbour
	}
	return 0, fmt.Errorf("mesh: ping %s: %w", to, err)
}
