// Package ui serves the topology page, which shows a cluster's hosts, containers, links, traffic
// and events in a browser, and a map of its workloads. The page is read-only, loads nothing from other servers, and is
// protected by a token.
package ui

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"embed"
	"encoding/json"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/examples/weaver/internal/events"
	"github.com/overweave/overweave/examples/weaver/internal/flows"
	"github.com/overweave/overweave/examples/weaver/internal/topology"
)

//go:embed static
var static embed.FS

// Source provides the data for the page. Both methods call f until ctx is canceled or f returns an
// error, and must be safe for concurrent use.
//
// The workload map shows connections only if the Source is a [Client], or is also an [http.Handler]
// that serves the control socket's routes for flow records.
type Source interface {
	// Topology calls f with all hosts, and then with each batch of changes.
	Topology(ctx context.Context, f func(topology.Update) error) error
	// Events calls f with the stored events, and then with each batch of new events.
	Events(ctx context.Context, f func([]events.Event) error) error
}

// Server serves the page. It implements [http.Handler].
type Server struct {
	token string
	mux   http.ServeMux
}

// maxPages bounds the browsers that get updates at the same time.
const maxPages = 32

// New returns a Server with a new random token.
func New(source Source) *Server { return Resume(source, rand.Text()) }

// Resume is like [New], but reuses the token of a previous server so that open pages keep working.
func Resume(source Source, token string) *Server {
	s := &Server{token: token}
	files, _ := fs.Sub(static, "static") // it fails only for an invalid path
	s.mux.Handle("GET /", http.FileServerFS(files))
	for _, path := range []string{flows.EdgesPath, flows.RecordsPath} {
		s.mux.Handle("GET "+path, flowsHandler(source))
	}
	pages := make(chan struct{}, maxPages)
	s.mux.HandleFunc("GET /updates", func(w http.ResponseWriter, r *http.Request) {
		select {
		case pages <- struct{}{}:
			defer func() { <-pages }()
			_ = send(r.Context(), w, source) // an error means that the page is closed
		default:
			http.Error(w, "too many open pages", http.StatusServiceUnavailable)
		}
	})
	return s
}

// flowsHandler returns the handler for the page's requests for flow records.
func flowsHandler(source Source) http.Handler {
	switch s := source.(type) {
	case http.Handler:
		return s
	case Client:
		return http.HandlerFunc(s.forward)
	}
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "flow records are available only on a host with a daemon", http.StatusNotImplemented)
	})
}

// URL returns the URL of the page with the token, given the address at which it is served.
func (s *Server) URL(address string) string {
	return (&url.URL{Scheme: "http", Host: address, Path: "/", RawQuery: "token=" + s.token}).String()
}

// securityHeaders keep scripts of other sites out of the page, and the page out of other sites.
var securityHeaders = map[string]string{
	"Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; " +
		"base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
	"X-Content-Type-Options": "nosniff",
	"Referrer-Policy":        "no-referrer",
	"Cache-Control":          "no-store",
}

// ServeHTTP implements [http.Handler]. A browser sends the token in the query of its first request,
// and in a cookie afterwards.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	for name, value := range securityHeaders {
		w.Header().Set(name, value)
	}
	host, port, err := net.SplitHostPort(r.Host)
	if err != nil {
		host = r.Host
	}
	if _, err := netip.ParseAddr(strings.Trim(host, "[]")); err != nil && host != "localhost" {
		http.Error(w, "open the page by an IP address or localhost", http.StatusForbidden) // a name may be that of another site (DNS rebinding)
		return
	}
	cookie := http.Cookie{Name: "weaver-" + port, Value: s.token, Path: "/", HttpOnly: true, SameSite: http.SameSiteLaxMode} // cookies are shared by all ports; Lax: the URL may be a link on another page
	if s.valid(r.URL.Query().Get("token")) && r.Method == http.MethodGet {
		http.SetCookie(w, &cookie)
		http.Redirect(w, r, "/", http.StatusSeeOther) // the token does not stay in the address bar
		return
	}
	if c, err := r.Cookie(cookie.Name); err != nil || !s.valid(c.Value) {
		http.Error(w, "this page needs the token that `weaver ui` prints", http.StatusUnauthorized)
		return
	}
	s.mux.ServeHTTP(w, r)
}

func (s *Server) valid(token string) bool {
	return subtle.ConstantTimeCompare([]byte(token), []byte(s.token)) == 1
}

// send sends server-sent events until the page is closed.
func send(ctx context.Context, w http.ResponseWriter, source Source) error {
	w.Header().Set("Content-Type", "text/event-stream")
	control := http.NewResponseController(w)
	if err := control.Flush(); err != nil {
		return err
	}
	var mu sync.Mutex
	emit := func(kind string, data []byte, err error) error {
		if err != nil {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		if _, err := fmt.Fprintf(w, "event: %s\ndata: %s\n\n", kind, data); err != nil {
			return err
		}
		return control.Flush()
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		return source.Topology(ctx, func(u topology.Update) error {
			data, err := u.AppendJSON(nil)
			return emit("topology", data, err)
		})
	})
	g.Go(func() error {
		return source.Events(ctx, func(list []events.Event) error {
			data, err := json.Marshal(list)
			return emit("events", data, err)
		})
	})
	return g.Wait()
}
