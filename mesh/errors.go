package mesh

import (
	"errors"
	"fmt"

	"github.com/overweave/overweave/mesh/internal/reason"
)

// Errors that explain why a connection failed or ended. Test for them with [errors.Is] on the Err
// fields in [Status] and on the result of [Router.WaitPeers].
var (
	// ErrPassword means that the two ends have different passwords, or that only one end has a password.
	ErrPassword = reason.ErrPassword
	// ErrNameTaken means that two running peers have the same name. The error text includes both
	// addresses.
	ErrNameTaken = reason.ErrNameTaken
	// ErrIncompatible means that the other end speaks a different protocol or an unsupported version.
	ErrIncompatible = reason.ErrIncompatible
	// ErrLimit means that the connection was closed because either end reached its connection limit.
	ErrLimit = reason.ErrLimit
)

var (
	// ErrClosed is returned by calls on a router that has stopped.
	ErrClosed = errors.New("router is not running")
	// ErrReceiver is returned by [Router.Run] if a receiver is still blocked in a call at shutdown.
	ErrReceiver = errors.New("receiver did not return")
)

// A DuplicateError reports that this peer has left the mesh because another running peer had its name
// first. It wraps [ErrNameTaken]. See [Router.WaitDuplicate].
type DuplicateError struct {
	Conflict NameConflict // Conflict.Duplicate is this peer
}

// Error names both peers with their nicknames and addresses.
func (e *DuplicateError) Error() string {
	c := e.Conflict
	return fmt.Sprintf("%v: %s is already used by %s, so %s needs a different name",
		ErrNameTaken, c.Name, c.Original.describe(), c.Duplicate.describe())
}

// Unwrap returns an error that wraps [ErrNameTaken].
func (e *DuplicateError) Unwrap() error { return reason.ErrOurName }
