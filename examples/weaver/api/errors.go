package api

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"github.com/overweave/overweave/examples/weaver/internal/escape"
)

// A Code says why the daemon has refused a request. Codes are stable, whereas texts may change.
type Code string

// The codes of an [Error]. A later release may give a failure its own code instead of CodeOther.
const (
	CodeNotAttached    Code = "not-attached"    // the attachment does not exist
	CodeNoNetNS        Code = "no-netns"        // the network namespace does not exist
	CodeOtherNetwork   Code = "other-network"   // the interface exists in another network
	CodeNoAddresses    Code = "no-addresses"    // the owner has no addresses to release
	CodeUnknownField   Code = "unknown-field"   // the daemon does not know [Error.Field], and has changed nothing
	CodeUnknownRequest Code = "unknown-request" // the daemon is too old for the path, or its feature is off
	CodeOther          Code = "other"
)

// These response headers carry [Error.Code] and [Error.Field]. The field is escaped as in a URL's query.
const (
	CodeHeader  = "Weaver-Error"
	FieldHeader = "Weaver-Error-Field"
)

// Error is a daemon's response to a request that failed. If a [Client] returns any other error, the
// daemon was unreachable or the connection was lost, so the outcome of the request is unknown.
type Error struct {
	// Status is the HTTP status code: 404 if the object does not exist, 409 if it is in use, 422 if the configuration of the
	// daemon does not permit the request, 503 if the request may succeed later, 400 otherwise.
	Status int
	// Text is the error message, one line.
	Text string
	// Code identifies the cause. Weave Net sends no codes, so the client derives the code of its
	// responses from Text, and leaves it empty if it does not recognize the text.
	Code Code
	// Field is the JSON key that the daemon does not know, if Code is [CodeUnknownField].
	Field string
}

func (e *Error) Error() string { return e.Text }

// Is reports whether the response matches [ErrNotAttached] or [ErrOtherNetwork].
func (e *Error) Is(target error) bool {
	if target == ErrOtherNetwork {
		return e.Code == CodeOtherNetwork
	}
	return target == ErrNotAttached && e.Status == http.StatusNotFound
}

// CodeOf returns the code of the [Error] that err wraps, or "" if err is not a daemon's response.
func CodeOf(err error) Code {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Code
	}
	return ""
}

// responseError returns the error for the response to a failed request.
func responseError(resp *http.Response, body string) *Error {
	e := &Error{
		Status: resp.StatusCode,
		Text:   escape.Line(strings.TrimSpace(body)),
		Code:   Code(resp.Header.Get(CodeHeader)),
	}
	if e.Code == "" {
		e.Code = weaveNetCode(e)
		return e
	}

	e.Field, _ = url.QueryUnescape(resp.Header.Get(FieldHeader)) // an invalid name counts as missing
	return e
}

// weaveNetCode returns the code for a response of Weave Net, or "" if the text is not known. No other
// code may search the text of a response.
func weaveNetCode(e *Error) Code {
	switch {
	case e.Status == http.StatusNotFound && e.Text == "404 page not found":
		return CodeUnknownRequest
	case e.Status == http.StatusBadRequest && strings.Contains(e.Text, "Delete: no addresses for "):
		return CodeNoAddresses
	}
	return ""
}

// explainUnknownField adds a remedy to the error of a daemon that is older than this client. That is the case
// on every host between an upgrade of the program and the restart of the daemon.
func explainUnknownField(err error) error {
	refusal, ok := errors.AsType[*Error](err)
	if !ok || refusal.Code != CodeUnknownField {
		return err
	}

	explained := *refusal
	explained.Text = fmt.Sprintf("the running daemon is too old for the field %q, and has changed nothing; upgrade and restart the daemon", refusal.Field)
	return &explained
}
