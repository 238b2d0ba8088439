package api

import (
	"errors"
	"net/http"
	"strings"
)

// explainOldDaemon replaces the error of a daemon that is too old for the access rules in a request. Every release
// refuses a request with an unknown field before it changes anything, so the container is not attached without its
// rules. The new text omits the words "unknown field", after which some callers retry with fewer fields.
func explainOldDaemon(r AttachRequest, err error) error {
	refusal, ok := errors.AsType[*Error](err)
	var feature string
	switch {
	case !ok || r.AllowFrom+r.AllowTo == "":
		return err
	case strings.Contains(refusal.Text, "json: unknown field"):
		if r.TAP && !strings.Contains(refusal.Text, `unknown field "allow`) {
			return err // the daemon lacks an option for guests, without which the caller may retry
		}
		feature = "access rules"
	case strings.Contains(refusal.Text, `invalid rule "@host`) && strings.Contains(refusal.Text, "unknown keyword (valid: @internet"):
		feature = "@host in access rules"
	case strings.Contains(refusal.Text, `invalid rule "@`) && strings.Contains(refusal.Text, "invalid character '@'"),
		strings.Contains(refusal.Text, `"none" must be the whole list`) && r.AllowTo == "none,@refuse":
		feature = "@internet and @refuse in access rules" // release 0.6 takes them for names
	default:
		return err
	}
	return &Error{
		Status: http.StatusUnprocessableEntity,
		Text:   "the running daemon is too old for " + feature + ", and has changed nothing; upgrade and restart the daemon",
	}
}
