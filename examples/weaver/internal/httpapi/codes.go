package httpapi

import (
	"net/http"

	"github.com/overweave/overweave/examples/weaver/api"
)

// WithErrorCodes adds an [api.Code] to each error response to which h has not given a code. Clients
// search the text of a response that has no code, and that text may quote their own input.
//
// h must pass the request itself to its [http.ServeMux], and not a copy, because the mux records
// there whether a route has matched.
func WithErrorCodes(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h.ServeHTTP(codeWriter{ResponseWriter: w, request: r}, r)
	})
}

type codeWriter struct {
	http.ResponseWriter
	request *http.Request
}

func (w codeWriter) WriteHeader(status int) {
	if status >= http.StatusBadRequest && w.Header().Get(api.CodeHeader) == "" {
		code := api.CodeOther
		if status == http.StatusNotFound && w.request.Pattern == "" {
			code = api.CodeUnknownRequest
		}
		w.Header().Set(api.CodeHeader, string(code))
	}

	w.ResponseWriter.WriteHeader(status)
}

// Unwrap lets an [http.ResponseController] flush streams and set deadlines.
func (w codeWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
