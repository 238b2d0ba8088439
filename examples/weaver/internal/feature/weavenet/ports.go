package weavenet

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"path/filepath"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/httpapi"
	"github.com/overweave/overweave/examples/weaver/internal/listeners"
	"github.com/overweave/overweave/examples/weaver/internal/status"
)

// This file holds the access rules of the two TCP ports, which every local user can reach.

// apiServer returns the server for --weave-addr.
func (f *Feature) apiServer() *http.Server {
	mux := f.publicRoutes(f.withProbe(f.mux))
	if f.readOnly {
		// GET is not always harmless: GET /ring founds the address ring.
		mux.Handle("/status/", rootOnly(f.mux))
		mux.Handle("/report", rootOnly(f.mux))
		mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
			http.Error(w, "the Kubernetes add-on serves only its status on this port, because pods on the host's network run as root; "+
				"run the weaver or weave command in the add-on's pod", http.StatusForbidden)
		})
	} else {
		mux.Handle("/", rootOnly(f.mux))
	}

	h := http.NewCrossOriginProtection().Handler(localOnly(f.pointToSocket(mux)))
	return &http.Server{Handler: httpapi.WithErrorCodes(h), ConnContext: withConn}
}

// statusServer returns the server for --status-addr. Its purpose is to publish the state of the hosts,
// but the report and the DNS records list the workloads of all networks.
func (f *Feature) statusServer() *http.Server {
	mux := f.publicRoutes(f.mux)
	for _, part := range []string{"connections", "ipam", "peers", "targets"} {
		mux.Handle("/status/"+part, f.mux)
	}
	mux.Handle("/status/", rootOnly(localOnly(f.mux)))
	mux.Handle("/report", rootOnly(localOnly(f.mux)))
	return &http.Server{Handler: mux, ConnContext: withConn}
}

// publicRoutes returns the routes for probes and monitoring, which any client may request.
func (f *Feature) publicRoutes(summary http.Handler) *http.ServeMux {
	mux := http.NewServeMux()
	mux.Handle("/status", summary)
	mux.Handle("GET /ready", f.core.Mux())
	mux.Handle("GET /metrics", status.MetricsHandler(f.core.ReportOf))
	return mux
}

// withProbe applies [core.Hooks.StatusProbe] to the handler of /status.
func (f *Feature) withProbe(next http.Handler) http.Handler {
	probe := f.core.Hooks().StatusProbe
	if probe == nil {
		return next
	}

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := probe(); err != nil {
			http.Error(w, status.OneLine(err.Error()), http.StatusServiceUnavailable)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// pointToSocket tells clients where the control socket is, and refuses the requests that belong there.
func (f *Feature) pointToSocket(next http.Handler) http.Handler {
	remedy := "pass --http-addr " + f.control + " to the weaver command"
	if f.control == "" {
		remedy = "start the daemon with --http-addr " + api.DefaultSocket
	}

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if filepath.IsAbs(f.control) {
			w.Header().Set(api.SocketHeader, f.control)
		}

		// On the paths that both APIs have, our own client would misread Weave Net's response.
		wantsOwn := r.Host == api.Host || !handles(f.mux, r)
		isPublic := r.URL.Path == "/ready" || r.URL.Path == "/metrics"
		if wantsOwn && !isPublic && handles(f.core.Mux(), r) {
			http.Error(w, "the daemon's own API is served only on its control socket; "+remedy, http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}

type connKey struct{}

// withConn stores the connection in the context of its requests, for [rootOnly].
func withConn(ctx context.Context, conn net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, conn)
}

// rootOnly refuses a request unless the kernel confirms that root has opened the connection.
func rootOnly(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := checkRoot(r.Context()); err != nil {
			text := fmt.Sprintf("this request needs root, but %v; run the weaver or weave command as root on the daemon's host", err)
			http.Error(w, text, http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}

func checkRoot(ctx context.Context) error {
	conn, ok := ctx.Value(connKey{}).(*net.TCPConn)
	if !ok || !httpapi.IsLoopback(conn.RemoteAddr()) {
		return errors.New("it does not come from a loopback address")
	}

	uid, err := listeners.ClientUID(conn)
	if err != nil {
		return fmt.Errorf("its user is unknown (%w)", err)
	}
	if uid != 0 {
		return fmt.Errorf("it comes from user %d", uid)
	}
	return nil
}
