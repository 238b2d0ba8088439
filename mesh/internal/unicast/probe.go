package unicast

import (
	"context"
	"errors"

	"github.com/overweave/overweave/mesh/internal/stream"
	"github.com/overweave/overweave/mesh/peer"
)

// HasReceiver reports whether a peer has a Receiver for the channel. It opens a stream and sends nothing.
func (s *Sender) HasReceiver(ctx context.Context, to peer.Name) (bool, error) {
	conn, err := s.cfg.Mux.Dial(ctx, to, service(s.cfg.Channel))
	switch {
	case errors.Is(err, stream.ErrNoListener):
		return false, nil
	case err != nil:
		return false, err
	}

	_ = conn.Close()
	return true, nil
}
