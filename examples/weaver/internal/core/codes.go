package core

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/hostnet"
)

// setCode puts the code of an error into the header of a response. The caller must have passed the
// error through [Reword].
func setCode(header http.Header, err error) {
	unknown, hasUnknownField := errors.AsType[unknownFieldError](err)

	code := api.CodeOther
	switch {
	case hasUnknownField:
		code = api.CodeUnknownField

		// The name comes from the client, and may be as long as the request.
		header.Set(api.FieldHeader, url.QueryEscape(fmt.Sprintf("%.100s", unknown.field)))
	case errors.Is(err, api.ErrNotAttached):
		code = api.CodeNotAttached
	case errors.Is(err, api.ErrOtherNetwork):
		code = api.CodeOtherNetwork
	case errors.Is(err, hostnet.ErrNoNetNS):
		code = api.CodeNoNetNS
	}

	header.Set(api.CodeHeader, string(code))
}

// An unknownFieldError reports a JSON key that this release does not know.
type unknownFieldError struct {
	error
	field string
}

// markUnknownField returns an [unknownFieldError] if a JSON decoder has failed because of an unknown
// key, and otherwise err. Package encoding/json has no type for that error.
func markUnknownField(err error) error {
	quoted, found := strings.CutPrefix(err.Error(), "json: unknown field ")
	field, invalid := strconv.Unquote(quoted)
	if !found || invalid != nil {
		return err
	}
	return unknownFieldError{error: err, field: field}
}
