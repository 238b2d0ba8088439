package ipam

import (
	"errors"
	"fmt"
)

// These errors are always wrapped with details, so test for them with [errors.Is]. If a call failed
// because its context was done, the error also wraps the context's error.
var (
	// ErrInvalidSubnet is returned for a subnet or range that has host bits set, contains fewer
	// than four addresses, or belongs to the wrong IP family.
	ErrInvalidSubnet = errors.New("invalid subnet")
	// ErrInvalidOwner is returned if an owner name is empty or longer than 1,024 bytes.
	ErrInvalidOwner = errors.New("invalid owner")
	// ErrOutOfRange is returned for a subnet that does not overlap the universe.
	ErrOutOfRange = errors.New("out of bounds")
	// ErrExhausted is returned if the context is done before any peer has a free address in the
	// subnet. With [Preference.FailIfFull], it is returned without that wait.
	ErrExhausted = errors.New("no free address in the subnet")
	// ErrNotGiving is returned if the context is done while allocation is paused. [Status.NotGiving]
	// gives the reason for the pause.
	ErrNotGiving = errors.New("address allocation is paused")
	// ErrNoRing is returned if the context is done before the peers have agreed on a ring. If the bus
	// is a mesh.Router, the details name the hosts that it cannot reach.
	//
	// [WriteWeaveNet] returns it if the saved state has no ring.
	ErrNoRing = errors.New("waiting for other hosts to agree on the first addresses")
	// ErrConflict is returned when claiming an address that another owner or peer is using.
	ErrConflict = errors.New("address conflict")
	// ErrNotOwned is returned when freeing an address that does not belong to the owner.
	ErrNotOwned = errors.New("address not owned")
	// ErrReachable is returned when taking over a peer that is still in the mesh.
	ErrReachable = errors.New("peer is alive")
	// ErrAmbiguous is returned for a nickname that several peers share.
	ErrAmbiguous = errors.New("ambiguous nickname")
	// ErrReleased is returned by allocations and claims after [Allocator.Release].
	ErrReleased = errors.New("address space was released")
	// ErrBusy is returned if too many calls are already waiting.
	ErrBusy = errors.New("too many waiting requests")
	// ErrStore is returned if a change could not be committed. The change has taken effect in
	// memory and the commit will be retried, but a crash would lose it, so repeat the call.
	ErrStore = errors.New("not stored")
	// ErrCorrupt is returned if the store's contents cannot be read.
	ErrCorrupt = errors.New("corrupt store")
	// ErrNotRunning is returned if the context is done before Run has been called. It is also
	// returned to the bus for messages that arrive while Run is not running, although the first few
	// states received before Run are still merged.
	ErrNotRunning = errors.New("allocator is not running")
	// ErrClosed is returned after Run or Close has returned.
	ErrClosed = errors.New("allocator is closed")
)

// A ConflictError is returned by Claim if the address is already in use. It identifies the current
// user, and wraps [ErrConflict].
type ConflictError struct {
	Owner string // the local owner of the address; empty if another peer has it
	Peer  string // that other peer, as "name" or "name(nickname)"; empty if Owner is set

	text string // Weave Net's scripts parse it
}

// Error describes the conflict.
func (e *ConflictError) Error() string { return "ipam: " + ErrConflict.Error() + ": " + e.text }

// Unwrap returns [ErrConflict].
func (e *ConflictError) Unwrap() error { return ErrConflict }

func conflictWithOwner(addr fmt.Stringer, phrase, owner string) error {
	return &ConflictError{Owner: owner, text: fmt.Sprintf("address %v %s %s", addr, phrase, owner)}
}

func conflictWithPeer(addr fmt.Stringer, name string) error {
	return &ConflictError{Peer: name, text: fmt.Sprintf("address %v is owned by other peer %s", addr, name)}
}
