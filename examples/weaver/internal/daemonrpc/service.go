// Package daemonrpc is the channel on which the daemons of a mesh send each other requests for diagnosis.
// It adds to package [rpc] an explanation of why a peer has not responded.
package daemonrpc

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

const channel = "weaver-rpc"

// AnswerTime is the timeout of [Service.Call].
const AnswerTime = 5 * time.Second

// Service sends requests to other peers and serves their requests. It is safe for concurrent use.
type Service struct {
	*rpc.Service

	// Outage is asked when a peer does not answer. It returns what is wrong with the path to the peer, or
	// "" if the path works. It is optional, and must be set before the first call.
	Outage func(peer.Name) string
}

// New joins the gossip channel. Add all handlers before the bus runs.
func New(bus gossip.Bus) (*Service, error) {
	s, err := rpc.New(rpc.Config{Bus: bus, Channel: channel, Timeout: AnswerTime})
	return &Service{Service: s}, err
}

// Call is like [rpc.Service.Call]. If the peer does not respond, the error includes the outage of its path.
func (s *Service) Call(ctx context.Context, to peer.Name, method string, in, out any) error {
	err := s.Service.Call(ctx, to, method, in, out)
	if !errors.Is(err, rpc.ErrNoAnswer) || s.Outage == nil {
		return err
	}

	if outage := s.Outage(to); outage != "" {
		return fmt.Errorf("%w: %w", err, outageError(outage))
	}
	return err
}

// outageError explains an [rpc.ErrNoAnswer] by the state of the network.
type outageError string

func (e outageError) Error() string { return string(e) }

// Silence turns an error from [Service.Call] into an explanation for the user.
func Silence(err error) string {
	outage, hasOutage := errors.AsType[outageError](err)

	switch {
	case hasOutage:
		return "cannot report: " + string(outage)
	case errors.Is(err, rpc.ErrNoAnswer):
		return "cannot report: it runs Weave Net or another program than the weaver daemon, or is overloaded"
	case errors.Is(err, rpc.ErrUnknownMethod):
		return "cannot report: it does not support the request"
	}
	return err.Error()
}
