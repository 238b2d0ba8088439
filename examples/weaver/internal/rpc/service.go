package rpc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
	meshrpc "github.com/overweave/overweave/mesh/rpc"
)

// Channel is the name of the gossip channel.
const Channel = "weaver-rpc"

// AnswerTime is the timeout of [Service.Call].
const AnswerTime = 5 * time.Second

var (
	// ErrNoAnswer means that a peer did not respond in time. It may run Weave Net or an older
	// weaver, or be overloaded.
	ErrNoAnswer = meshrpc.ErrNoAnswer
	// ErrUnsupported means that a peer does not support the request, because it runs an earlier version.
	ErrUnsupported = errors.New("the peer's version does not support this request")
)

// outageError explains an ErrNoAnswer by the state of the network.
type outageError string

func (e outageError) Error() string { return string(e) }

// Silence turns an error from [Service.Call] into an explanation for the user.
func Silence(err error) string {
	var outage outageError
	switch {
	case errors.As(err, &outage):
		return "cannot report: " + string(outage)
	case errors.Is(err, ErrNoAnswer):
		return "cannot report: it runs Weave Net or an earlier version of weaver, or is overloaded"
	case errors.Is(err, ErrUnsupported):
		return "cannot report: it runs an earlier version of weaver"
	}
	return err.Error()
}

// Handler serves the requests of one method. from may be this peer. The result is encoded as JSON.
type Handler func(ctx context.Context, from peer.Name, body []byte) (any, error)

// Service sends requests to other peers and serves their requests. It is safe for concurrent use.
type Service struct {
	// Outage is asked when a peer does not answer. It returns what is wrong with the path to the peer, or
	// "" if the path works. It is optional, and must be set before the first call.
	Outage func(peer.Name) string

	sdk *meshrpc.Service
	bus gossip.Bus
}

// New joins the gossip channel. Add all handlers before the bus runs.
func New(bus gossip.Bus) (*Service, error) {
	sdk, err := meshrpc.New(meshrpc.Config{Bus: bus, Channel: Channel, Timeout: AnswerTime})
	return &Service{sdk: sdk, bus: bus}, err
}

// Handle adds the handler for a method, with a body of type In.
func Handle[In any](s *Service, method string, f func(ctx context.Context, from peer.Name, in In) (any, error)) {
	meshrpc.Handle(s.sdk, method, f)
}

// Run serves requests until ctx is canceled, and then waits for the running handlers.
func (s *Service) Run(ctx context.Context) error { return s.sdk.Run(ctx) }

// Call sends a request to a peer and decodes the response into out, which may be nil. A request to
// the local peer calls the handler directly. The encoded request must not exceed 64 KiB.
func (s *Service) Call(ctx context.Context, to peer.Name, method string, in, out any) error {
	err := s.sdk.Call(ctx, to, method, in, out)
	if errors.Is(err, meshrpc.ErrUnknownMethod) {
		m, _ := s.bus.Member(to)
		return fmt.Errorf("%s: %w", cmp.Or(m.Nickname, to.String()), ErrUnsupported)
	}
	if errors.Is(err, ErrNoAnswer) && s.Outage != nil {
		if outage := s.Outage(to); outage != "" {
			return fmt.Errorf("%w: %w", err, outageError(outage))
		}
	}
	return err
}
