package core

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/httpapi"
	"github.com/overweave/overweave/examples/weaver/internal/status"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/internal/format/textfile"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/ipam/network"
)

// controlAPI handles the requests on the control socket that package api describes.
type controlAPI struct{ *Services }

// controlSocket is the built-in feature that serves the control socket.
type controlSocket struct {
	services *Services
	listener net.Listener // nil if there is no control socket
}

func (*controlSocket) Name() string { return "control socket" }

func (f *controlSocket) Prepare(s *Startup) (err error) {
	if s.Config.HTTPAddr == "" {
		return nil
	}
	if f.listener, err = httpapi.ListenControl(s.Config.HTTPAddr); err == nil {
		s.closeSocket(f.listener)
	}
	return err
}

func (f *controlSocket) init(d Daemon) error {
	f.services = d.Services
	return nil
}

// Run serves the socket until ctx is canceled, which also cancels waiting requests.
func (f *controlSocket) Run(ctx context.Context) error {
	if f.listener == nil {
		return nil
	}
	var h http.Handler = f.services.Mux
	for _, wrap := range f.services.Hooks.Control {
		h = wrap(f.listener.Addr(), h)
	}
	// Profiles are not in Mux, which also serves the topology page.
	h = httpapi.WithProfiles(f.listener.Addr(), h)
	h = httpapi.WithErrorCodes(h)
	return httpapi.Serve(ctx, f.listener, &http.Server{Handler: h, ConnContext: httpapi.WithConn}, f.services.Log)
}

// routes returns the handler of our own API.
func (s controlAPI) routes() *http.ServeMux {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /attach", s.attach)
	mux.HandleFunc("POST /detach", Handle(s.detachRequest, func(api.DetachRequest) string { return busyElsewhere }))
	mux.HandleFunc("GET /report", s.report)
	mux.HandleFunc("GET /ready", func(w http.ResponseWriter, _ *http.Request) {
		if err := ready(s.Services); err != nil {
			http.Error(w, status.OneLine(err.Error()), http.StatusServiceUnavailable)
		}
	})
	mux.HandleFunc("GET /status", func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, status.Summary(s.ReportOf(status.SummaryQuery)))
	})
	mux.HandleFunc("GET /status/{part}", s.statusPart)
	mux.HandleFunc("POST /connect", handleErrors(s.connect))
	mux.HandleFunc("POST /forget", handleErrors(s.forget))
	mux.HandleFunc("DELETE /peer", handleErrors(s.leave))
	mux.HandleFunc("DELETE /peer/{peer}", handleErrors(s.takeOver))
	mux.HandleFunc("DELETE /unreachable-peers", handleErrors(s.takeOverUnreachable))
	s.networkRoutes(mux)
	s.backupRoutes(mux)
	return mux
}

// Handle returns a handler that decodes a JSON request, calls f and encodes the result. waitsFor returns why a request takes
// long.
func Handle[In, Out any](f func(context.Context, In) (Out, error), waitsFor func(In) string) http.HandlerFunc {
	return handleErrors(func(w http.ResponseWriter, r *http.Request) (err error) {
		var in In
		if err := decodeBody(r.Body, &in); err != nil {
			return fmt.Errorf("invalid request: %w", err)
		}
		var out Out
		httpapi.WhileWaiting(w, r, func() string { return waitsFor(in) }, func() { out, err = f(r.Context(), in) })
		if err == nil {
			httpapi.WriteJSON(w, out)
		}
		return err
	})
}

// decodeBody decodes a body that must consist of one JSON value without unknown fields.
func decodeBody(body io.Reader, v any) error {
	text, err := textfile.ReadAll(body, httpapi.MaxBackupBody) // the server has a lower limit for most requests
	if err != nil {
		return err
	}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(v); err != nil {
		return markUnknownField(err)
	}
	if _, err := decoder.Token(); err != io.EOF {
		return errors.New("unexpected text after the JSON value")
	}
	return nil
}

// handleErrors returns a handler that sends the error of h to the client, in one line.
func handleErrors(h func(http.ResponseWriter, *http.Request) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if err := h(w, r); err != nil {
			err = Reword(err)
			setCode(w.Header(), err)
			http.Error(w, status.OneLine(err.Error()), statusOf(err))
		}
	}
}

// statusOf returns the HTTP status code for an error; see [api.Error].
func statusOf(err error) int {
	is := func(kind error) bool { return errors.Is(err, kind) }
	switch {
	case is(api.ErrNotAttached), is(ErrUnknownPeer), is(network.ErrNotFound):
		return http.StatusNotFound
	case is(ipam.ErrConflict), is(ipam.ErrReachable), is(network.ErrConflict), is(network.ErrInUse), is(api.ErrOtherNetwork), is(node.ErrHasWorkloads):
		return http.StatusConflict
	case is(node.ErrUnsupported), is(ipam.ErrOutOfRange), is(ipam.ErrInvalidSubnet):
		return http.StatusUnprocessableEntity
	case is(context.Canceled), is(context.DeadlineExceeded), is(ipam.ErrBusy), is(ipam.ErrStore), is(ipam.ErrClosed), is(net.ErrClosed):
		return http.StatusServiceUnavailable
	}
	return http.StatusBadRequest
}

func (s controlAPI) statusPart(w http.ResponseWriter, r *http.Request) {
	part := r.PathValue("part")
	section, ok := status.Parts[strings.ToLower(input.Trim(part))]
	if !ok {
		parts := slices.Sorted(maps.Keys(status.Parts))
		http.Error(w, fmt.Sprintf("unknown status section %q (valid: %s)", part, strings.Join(parts, ", ")), http.StatusNotFound)
		return
	}
	_, _ = io.WriteString(w, section.Text(s.ReportOf(section.Query)))
}

// connect handles a request to connect to peers.
func (s controlAPI) connect(_ http.ResponseWriter, r *http.Request) error {
	if err := r.ParseForm(); err != nil {
		return err
	}
	replace, err := userinput.Choice(cmp.Or(r.Form.Get("replace"), "false"), "true", "false")
	if err != nil {
		return fmt.Errorf("replace: %w", err)
	}
	return s.Node.Connect(replace == "true", r.Form["peer"]...)
}

func (s controlAPI) forget(_ http.ResponseWriter, r *http.Request) error {
	if err := r.ParseForm(); err != nil {
		return err
	}
	return s.Node.Forget(r.Form["peer"]...)
}

// leave transfers the host's address space to other peers permanently: section 1.8 of docs/protocol/weavenet-ipam.md, and section
// 4 of docs/protocol/weavenet-http-api.md. Afterwards this host allocates no addresses. The request fails while containers are
// attached, since other peers would reuse their addresses. Unlike Weave Net, it also fails without a range, so that the operator
// notices the mistake.
func (s controlAPI) leave(w http.ResponseWriter, r *http.Request) error {
	for _, own := range s.memberships() {
		if !own.Unplugged {
			http.Error(w, fmt.Sprintf("detach the containers and run `weaver network hide %s` first", own.Network), http.StatusConflict)
			return nil
		}
	}
	if err := s.Node.Leave(r.Context()); err != nil {
		return err
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// takeOver transfers the address space of a permanently removed peer to this host. Unlike Weave Net, it fails for unknown peers
// and without a range, unless the peer is an absent host.
func (s controlAPI) takeOver(w http.ResponseWriter, r *http.Request) error {
	text := input.Trim(r.PathValue("peer"))
	var n uint64
	var err error
	httpapi.WhileWaiting(w, r, takeOverWaitsFor, func() { n, err = s.TakeOver(r.Context(), text) })
	if err == nil {
		fmt.Fprintf(w, "%d IPs taken over from %s\n", n, text)
	}
	return err
}

// ErrNoRange is the error for requests that need the allocator when there is no allocator.
var ErrNoRange = fmt.Errorf("%w: address allocation is disabled because --ipalloc-range is empty", node.ErrUnsupported)
