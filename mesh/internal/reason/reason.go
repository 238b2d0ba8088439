// Package reason defines why mesh connections fail or end. The errors are shared by the parts of
// the mesh. Package mesh exports the errors that programs can act on.
package reason

import (
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"

	"github.com/overweave/overweave/internal/base/sockerr"
)

// Reasons that package mesh exports and documents.
var (
	ErrPassword     = errors.New("password does not match")
	ErrNameTaken    = errors.New("peer name is taken")
	ErrIncompatible = errors.New("not a compatible peer")
	ErrLimit        = errors.New("connection limit")
	ErrRevoked      = errors.New("peer is revoked")
	ErrOtherCluster = errors.New("peer belongs to another cluster")
)

// ErrOurName is ErrNameTaken for the case that the name is the local peer's, where retrying is useless.
var ErrOurName = fmt.Errorf("our %w", ErrNameTaken)

// ErrNoPAKE is ErrIncompatible for a peer that does not meet the minimum security.
var ErrNoPAKE = fmt.Errorf("%w: the other end offers only the legacy handshake, as Weave Net does, and the minimum security is pake", ErrIncompatible)

// ErrOutdated is ErrIncompatible for a peer whose release is no longer supported.
var ErrOutdated = fmt.Errorf("%w: the other end runs release 0.7 or earlier; upgrade all hosts to release 0.9 first", ErrIncompatible)

// ErrNotAdmitted accompanies the error with which the application has refused a peer.
var ErrNotAdmitted = errors.New("peer not admitted")

// ErrNotAdmittedThere is ErrNotAdmitted as the refused peer sees it.
var ErrNotAdmittedThere = fmt.Errorf("%w by the other end", ErrNotAdmitted)

// Reasons that programs see only as text.
var (
	ErrMalformed  = errors.New("malformed message")
	ErrSelf       = errors.New("connected to ourselves")
	ErrProbe      = errors.New("handshake was only a probe")
	ErrDuplicate  = errors.New("another connection to the same peer was kept")
	ErrUnknown    = errors.New("discovered address leads to an unknown peer")
	ErrWrongPeer  = errors.New("address leads to another host")
	ErrSilence    = errors.New("no data received for too long")
	ErrRerouted   = errors.New("peer stopped responding and the local source address changed")
	ErrHostSilent = errors.New("host answers neither UDP nor TCP")
	ErrReplaced   = errors.New("connection stalled and was replaced")
	ErrSurplus    = errors.New("not needed in a sparse mesh")
	ErrStuck      = errors.New("peer is not reading data")
	ErrTooLong    = errors.New("message too long")
	ErrTooMany    = errors.New("too many peers")
	ErrStopped    = errors.New("router is stopping")
	ErrRestarted  = errors.New("peer restarted and opened a new connection")
	ErrQueueFull  = errors.New("queue to the peer is full")
	ErrPeerClosed = errors.New("closed by the other end")
	ErrClosing    = errors.New("connection is closing")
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
		return fmt.Errorf("%w: %w", ErrPeerClosed, err)
	case errors.Is(err, os.ErrDeadlineExceeded) && !errors.Is(err, ErrStuck):
		return fmt.Errorf("%w: %w", ErrSilence, err)
	}
	return err
}

// Misconfigured reports whether err will persist until an operator changes a password, a name or the
// minimum security.
func Misconfigured(err error) bool {
	return errors.Is(err, ErrPassword) || errors.Is(err, ErrNameTaken) || errors.Is(err, ErrNoPAKE)
}

// Refused reports whether the two ends reached each other but cannot work together.
func Refused(err error) bool {
	if Misconfigured(err) || errors.Is(err, ErrIncompatible) {
		return true
	}
	return errors.Is(err, ErrRevoked) || errors.Is(err, ErrNotAdmitted) || errors.Is(err, ErrOtherCluster)
}

// ClosedByRemote reports whether err means that the other end closed the connection.
func ClosedByRemote(err error) bool {
	err = sockerr.Portable(err)
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) ||
		errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}
