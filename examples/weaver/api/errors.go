package api

import (
	"cmp"
	"errors"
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
	// Code identifies the cause. If the daemon is too old to send codes, the client derives the code
	// from Text, and leaves it empty if it does not recognize the text.
	Code Code
	// Field is the JSON key that the daemon does not know, if Code is [CodeUnknownField].
	Field string
}

func (e *Error) Error() string { return e.Text }

// Is reports whether the response matches [ErrNotAttached] or [ErrOtherNetwork].
func (e *Error) Is(target error) bool {
	if target == ErrOtherNetwork {
		return cmp.Or(e.Code, releasedCode(e)) == CodeOtherNetwork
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
		e.Code = releasedCode(e)
		e.Field = releasedField(e)
		return e
	}

	e.Field, _ = url.QueryUnescape(resp.Header.Get(FieldHeader)) // an invalid name counts as missing
	return e
}

// explainOldDaemon replaces the error of a daemon that is too old for the access rules in a request.
// Every release refuses a request with an unknown field before it changes anything, so the container
// is not attached without its rules. The result does not have [CodeUnknownField], after which some
// callers retry with fewer fields.
func explainOldDaemon(r AttachRequest, err error) error {
	refusal, ok := errors.AsType[*Error](err)
	if !ok || r.AllowFrom+r.AllowTo == "" {
		return err
	}

	var feature string
	switch refusal.Code {
	case CodeUnknownField:
		// If the daemon only lacks an option for guests, the caller may retry without that option.
		if !r.TAP || refusal.Field == "allowFrom" || refusal.Field == "allowTo" {
			feature = "access rules"
		}
	case "":
		feature = missingKeywords(r, refusal)
	}
	if feature == "" {
		return err
	}

	return &Error{
		Status: http.StatusUnprocessableEntity,
		Text:   "the running daemon is too old for " + feature + ", and has changed nothing; upgrade and restart the daemon",
		Code:   CodeOther,
	}
}
