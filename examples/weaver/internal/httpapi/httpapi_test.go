package httpapi

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestServeWaitsForHandlers checks that serve returns after all handlers.
func TestServeWaitsForHandlers(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	entered, left, let := make(chan struct{}), make(chan struct{}), make(chan struct{})
	served, asked := make(chan error, 1), make(chan struct{})
	go func() {
		served <- Serve(ctx, l, &http.Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			close(entered)
			<-r.Context().Done()
			<-let
			close(left)
		})}, slog.New(slog.DiscardHandler))
	}()
	go func() {
		defer close(asked)
		if resp, err := http.Get("http://" + l.Addr().String()); err == nil {
			resp.Body.Close()
		}
	}()
	<-entered
	cancel()
	select {
	case <-served:
		t.Fatal("it returned while a handler ran")
	case <-time.After(100 * time.Millisecond):
	}
	close(let)
	require.NoError(t, <-served)
	select {
	case <-left:
	default:
		t.Fatal("it returned before the handler did")
	}
	<-asked
}
