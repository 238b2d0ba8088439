// Package reason defines why mesh connections fail or end. The errors are shared by the parts of
// the mesh, and package mesh exports the ones that programs can act on.
package reason

import (
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"
)

// Reasons that package mesh exports and documents.
var (
	Password     = errors.New("password does not match")
	NameTaken    = errors.New("peer name is taken")
	Incompatible = errors.New("not a compatible peer")
	Limit        = errors.New("connection limit")
)

// OurName is NameTaken for the case that the name is the local peer's, where retrying is useless.
var OurName = fmt.Errorf("our %w", NameTaken)

// Reasons that programs see only as text.
var (
	Malformed  = errors.New("malformed message")
	Self       = errors.New("connected to ourselves")
	Duplicate  = errors.New("another connection to the same peer was kept")
	Unknown    = errors.New("discovered address leads to an unknown peer")
	Silence    = errors.New("no data received for too long")
	Rerouted   = errors.New("peer stopped responding and the local source address changed")
	HostSilent = errors.New("host answers neither UDP nor TCP")
	Replaced   = errors.New("connection stalled and was replaced")
	Stuck      = errors.New("peer is not reading data")
	TooLong    = errors.New("message too long")
	TooMany    = errors.New("too many peers")
	Stopped    = errors.New("router is stopping")
	Restarted  = errors.New("peer restarted and opened a new connection")
	QueueFull  = errors.New("queue to the peer is full")
	PeerClosed = errors.New("closed by the other end")
	Closing    = errors.New("connection is closing")
)

// Join is like errors.Join but keeps the text on one line, as status reports require.
func Join(errs []error) (all error) {
	for _, err := range errs {
		if all == nil {
			all = err
		} else {
			all = fmt.Errorf("%w; %w", all, err)
		}
	}
	return all
}

// Explain wraps an I/O error in the reason that it stands for.
func Explain(err error) error {
	switch {
	case Refused(err):
		return err
	case ClosedByRemote(err):
		return fmt.Errorf("%w: %w", PeerClosed, err)
	case errors.Is(err, os.ErrDeadlineExceeded) && !errors.Is(err, Stuck):
		return fmt.Errorf("%w: %w", Silence, err)
	}
	return err
}

// Misconfigured reports whether err will persist until an operator changes a password or a name.
func Misconfigured(err error) bool { return errors.Is(err, Password) || errors.Is(err, NameTaken) }

// Refused reports whether the two ends reached each other but cannot work together.
func Refused(err error) bool { return Misconfigured(err) || errors.Is(err, Incompatible) }

// ClosedByRemote reports whether err means that the other end closed the connection.
func ClosedByRemote(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) ||
		errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}
