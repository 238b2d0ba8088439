package stream

import (
	"context"
	"errors"
	"fmt"
	"net"
	"syscall"
	"time"

	"github.com/overweave/overweave/mesh/gossip"
)

// A socketError also matches the error that a TCP socket would return in the same situation.
type socketError struct {
	error
	like error
}

func (e socketError) Unwrap() []error { return []error{e.error, e.like} }

// Timeout is called by net.OpError, which does not unwrap errors.
func (e socketError) Timeout() bool {
	return e.like == syscall.ETIMEDOUT || e.like == context.DeadlineExceeded
}

var (
	errUnsupported = fmt.Errorf("%w: the peer runs a version without streams", errors.ErrUnsupported)
	errUnanswered  = fmt.Errorf("%w: no response in %v; the peer probably runs a version without streams",
		errors.ErrUnsupported, openTimeout)
	errNoRoute   = socketError{gossip.ErrUnreachable, syscall.EHOSTUNREACH}
	errRouteLost = fmt.Errorf("%w: the route was lost", errNoRoute)
	errFinished  = errors.New("both ends have closed the stream")

	errBusy         = fmt.Errorf("%w: the peer has too many streams", errOverloaded)
	errTooManyDials = fmt.Errorf("%w: %d dials are already waiting for this service", errOverloaded, maxDials)
	errOverloaded   = socketError{syscall.ECONNREFUSED, gossip.ErrOverloaded}
)

// errBusyUntil returns the error of a dial whose context ended while the service was full.
func errBusyUntil(ctxErr error) error {
	return socketError{fmt.Errorf("%w: %w", errBusy, ctxErr), ctxErr}
}

func errSilence(d time.Duration) error {
	return socketError{fmt.Errorf("%w: no response in %v", gossip.ErrUnreachable, d), syscall.ETIMEDOUT}
}

// errClosedBy returns the error for streams and listeners that were closed together with their Mux.
func errClosedBy(cause error) error { return socketError{cause, net.ErrClosed} }

// ErrNoListener means that the peer supports streams but does not offer the service.
var ErrNoListener = fmt.Errorf("%w: the peer does not listen for this service", syscall.ECONNREFUSED)

func (c resetCode) err() error {
	switch c {
	case resetUnknown:
		return fmt.Errorf("%w: the peer has restarted or dropped the stream", syscall.ECONNRESET)
	case resetNoListener:
		return ErrNoListener
	case resetBusy:
		return errBusy
	case resetClosed:
		return fmt.Errorf("%w: the peer has closed the stream", syscall.ECONNRESET)
	}
	return syscall.ECONNRESET
}
