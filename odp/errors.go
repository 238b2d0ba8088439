package odp

import (
	"errors"
	"fmt"
	"os"
	"syscall"
)

// Errors for use with errors.Is.
var (
	// ErrNotSupported means that the kernel or the operating system lacks a feature: see [UnsupportedError].
	ErrNotSupported = errors.New("not supported")

	// ErrMalformed means that a message or a text could not be decoded: see [DecodeError] and [SyntaxError].
	ErrMalformed = errors.New("malformed")

	// ErrInvalidFlow means that a request has an invalid match or action list (see [FlowError]), or
	// an invalid device name or type.
	ErrInvalidFlow = errors.New("invalid flow")

	// ErrDumpInterrupted means that the table changed during every attempt to list it.
	ErrDumpInterrupted = errors.New("dump repeatedly interrupted by concurrent changes")

	// ErrEventsLost means that notifications were lost because they were not read in time. List the objects again to learn their
	// state. The subscription continues.
	ErrEventsLost = errors.New("notifications lost")

	// ErrUnknownOutcome means that the response was lost, so the request may or may not have been
	// executed.
	ErrUnknownOutcome = errors.New("responses lost; the outcome is unknown")
)

// OpError describes a request that failed or that the kernel rejected. Use errors.Is to compare it
// with an errno such as syscall.EBUSY, or with os.ErrNotExist, os.ErrExist or os.ErrPermission.
// ENODEV (no such datapath, port or device) matches os.ErrNotExist.
type OpError struct {
	Op      string // the operation, such as "create vport vxlan0"
	Err     error  // a syscall.Errno if the kernel refused
	Message string // the kernel's explanation (extended ACK), if any
	Offset  int    // byte offset of the rejected attribute in the request; 0 if unknown
}

// Error implements error.
func (e *OpError) Error() string {
	s := "odp: " + e.Op + ": " + e.Err.Error()
	if e.Message != "" {
		s += ": " + e.Message
	}
	if e.Offset != 0 {
		s += fmt.Sprintf(" (at byte %d of the request)", e.Offset)
	}
	return s
}

// Unwrap returns the cause.
func (e *OpError) Unwrap() error { return e.Err }

// Is reports whether target is os.ErrNotExist and the errno is ENODEV. Unwrap covers the other errnos.
func (e *OpError) Is(target error) bool {
	return target == os.ErrNotExist && e.Err == syscall.ENODEV
}

// opError wraps err in an [OpError], unless it is nil or contains one already.
func opError(op string, err error) error {
	if err == nil {
		return nil
	}
	if o := (*OpError)(nil); errors.As(err, &o) {
		return err
	}
	return &OpError{Op: op, Err: err}
}

// UnsupportedError describes a feature that the kernel lacks. It wraps [ErrNotSupported] and the
// kernel's error.
type UnsupportedError struct {
	Feature string // for instance "action ct"
	Since   string // the first kernel version with the feature, "" if unknown
	Kernel  string // release of the running kernel, "" if unknown
	Hint    string // how to enable the feature, or ""
	Err     error  // the kernel's error, or nil
}

// Error implements error.
func (e *UnsupportedError) Error() string {
	s := "odp: " + e.Feature + " is not supported"
	if e.Kernel != "" {
		s += " by this kernel (" + e.Kernel + ")"
	}
	if e.Since != "" {
		s += ", it came with Linux " + e.Since
	}
	if e.Hint != "" {
		s += ": " + e.Hint
	}
	return s
}

// Unwrap returns ErrNotSupported and the kernel's error.
func (e *UnsupportedError) Unwrap() []error {
	if e.Err == nil {
		return []error{ErrNotSupported}
	}
	return []error{ErrNotSupported, e.Err}
}

// DecodeError is a part of a netlink message that could not be decoded. It wraps [ErrMalformed].
type DecodeError struct {
	What   string // "key ipv4", "action ct"
	Reason string
}

// Error implements error.
func (e *DecodeError) Error() string { return "odp: malformed " + e.What + ": " + e.Reason }

// Unwrap returns ErrMalformed.
func (e *DecodeError) Unwrap() error { return ErrMalformed }

// FlowError explains why the kernel would reject a match or an action. It wraps [ErrInvalidFlow].
type FlowError struct {
	Field  string // "tcp", "action trunc"
	Reason string
}

// Error implements error.
func (e *FlowError) Error() string { return "odp: invalid flow: " + e.Field + ": " + e.Reason }

// Unwrap returns ErrInvalidFlow.
func (e *FlowError) Unwrap() error { return ErrInvalidFlow }

// SyntaxError describes text that is not valid ovs-dpctl syntax. It wraps [ErrMalformed].
type SyntaxError struct {
	Text   string // the complete input
	Offset int    // byte offset of the error
	Reason string
}

// Error implements error.
func (e *SyntaxError) Error() string {
	rest := e.Text[min(e.Offset, len(e.Text)):]
	if len(rest) > 30 {
		rest = rest[:30] + "..."
	}
	return fmt.Sprintf("odp: syntax error at byte %d (%q): %s", e.Offset, rest, e.Reason)
}

// Unwrap returns ErrMalformed.
func (e *SyntaxError) Unwrap() error { return ErrMalformed }
