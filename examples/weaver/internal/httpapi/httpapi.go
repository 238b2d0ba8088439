// Package httpapi runs the daemon's HTTP servers. It bounds the memory, time and connections that
// clients can take from a server, also with the templates that they send, and shuts servers down in
// an orderly way.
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
)

const shutdownTimeout = 2 * time.Second

// IsLoopback reports whether only this host can connect to a TCP address.
func IsLoopback(a net.Addr) bool {
	addr, err := netip.ParseAddrPort(a.String())
	return err == nil && addr.Addr().Unmap().IsLoopback()
}

// Serve serves clients on this host until ctx is canceled, which also cancels their requests. It
// returns after all handlers have returned.
func Serve(ctx context.Context, l net.Listener, server *http.Server, log *slog.Logger) error {
	LimitControl(server, l)
	return serve(ctx, l, server, log)
}

// ServePublic is like Serve, with tighter limits for a listener that any host may reach.
func ServePublic(ctx context.Context, l net.Listener, server *http.Server, log *slog.Logger) error {
	LimitPublic(server)
	return serve(ctx, l, server, log)
}

// ServeProxy is like Serve, but does not limit the bodies of requests and responses.
func ServeProxy(ctx context.Context, l net.Listener, server *http.Server, log *slog.Logger) error {
	limit(server, 4096, http.DefaultMaxHeaderBytes) // docker build sends all registry credentials in a header
	return serve(ctx, l, server, log)
}

func serve(ctx context.Context, l net.Listener, server *http.Server, log *slog.Logger) error {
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

// Stream responds with one JSON value per line. It calls produce with a function that sends a value
// immediately, and that fails when the client has closed the connection.
func Stream(w http.ResponseWriter, produce func(send func(any) error) error) {
	w.Header().Set("Content-Type", "application/jsonl")
	out, control := json.NewEncoder(w), http.NewResponseController(w)
	_ = control.Flush() // tells the client that it is connected
	_ = produce(func(v any) error {
		if err := out.Encode(v); err != nil {
			return err
		}
		return control.Flush()
	})
}
