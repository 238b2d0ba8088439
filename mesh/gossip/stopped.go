package gossip

import (
	"fmt"
	"net"

	"github.com/overweave/overweave/internal/base/chans"
)

// ErrStopped is wrapped by the error of a call that needs other peers after its bus has failed or stopped. That
// error also wraps the cause, such as the error of mesh.Router.Run, and [net.ErrClosed].
var ErrStopped error = stoppedError{}

type stoppedError struct{}

func (stoppedError) Error() string { return "the bus has stopped" }
func (stoppedError) Unwrap() error { return net.ErrClosed }

// Stopped returns a channel that is closed when the bus of a sender has failed or stopped. A call that waits for
// other peers should select on it, and then return [StopError]. The channel is nil unless the sender is a
// [QueuedSender].
func Stopped(sender Sender) <-chan struct{} {
	if queued, ok := sender.(QueuedSender); ok {
		return queued.Stopped()
	}
	return nil
}

// StopError returns nil until the channel of [Stopped] is closed. It then returns an error that wraps
// [ErrStopped] and the cause. It does not block.
func StopError(sender Sender) error {
	queued, ok := sender.(QueuedSender)
	if !ok || !chans.IsClosed(queued.Stopped()) {
		return nil
	}

	if cause := queued.Cause(); cause != nil {
		return fmt.Errorf("%w: %w", ErrStopped, cause)
	}
	return ErrStopped
}
