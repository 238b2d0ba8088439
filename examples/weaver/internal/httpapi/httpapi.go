// Package httpapi runs the daemon's HTTP servers, with common timeouts and an orderly shutdown.
package httpapi

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/net/netutil"
)

const (
	headerTimeout   = 10 * time.Second
	shutdownTimeout = 2 * time.Second
	scrapeTimeout   = 30 * time.Second
	maxScrapers     = 32

	// IdleTimeout is how long a server keeps an idle connection open.
	IdleTimeout = 2 * time.Minute
)

// IsLoopback reports whether only this host can connect to a TCP address.
func IsLoopback(a net.Addr) bool {
	addr, err := netip.ParseAddrPort(a.String())
	return err == nil && addr.Addr().Unmap().IsLoopback()
}

// ServePublic is like Serve for a listener that any host may be able to reach. It limits the number
// and the duration of connections.
func ServePublic(ctx context.Context, l net.Listener, h http.Handler, log *slog.Logger) error {
	return Serve(ctx, netutil.LimitListener(l, maxScrapers), &http.Server{
		Handler: h, ReadTimeout: headerTimeout, WriteTimeout: scrapeTimeout, IdleTimeout: IdleTimeout,
	}, log)
}

// Serve serves HTTP until ctx ends, which is also the context of requests. It returns after all handlers have returned.
func Serve(ctx context.Context, l net.Listener, server *http.Server, log *slog.Logger) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var running sync.RWMutex // held for reading by each handler
	h := server.Handler
	server.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		running.RLock()
		defer running.RUnlock()
		if ctx.Err() != nil {
			http.Error(w, "the daemon is stopping", http.StatusServiceUnavailable)
			return
		}
		h.ServeHTTP(w, r)
	})
	server.ReadHeaderTimeout = headerTimeout
	server.BaseContext = func(net.Listener) context.Context { return ctx }
	server.ErrorLog = slog.NewLogLogger(log.Handler(), slog.LevelWarn)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		<-ctx.Done()
		late, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownTimeout)
		defer cancel()
		if server.Shutdown(late) != nil {
			_ = server.Close()
		}
	}()
	err := server.Serve(l)
	cancel()
	<-ended
	running.Lock()
	defer running.Unlock()
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return err
}

// WriteJSON sends v as the response.
func WriteJSON(w http.ResponseWriter, v any) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(v) // an error means that the client has closed the connection
}
