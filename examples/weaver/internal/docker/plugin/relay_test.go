package plugin

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

// interruptible fails like the allocator when its context is canceled.
type interruptible struct{ Network }

func (n interruptible) Allocate(ctx context.Context, container string, subnet, within netip.Prefix) (netip.Addr, error) {
	if err := ctx.Err(); err != nil {
		return netip.Addr{}, err
	}
	return n.Network.Allocate(ctx, container, subnet, within)
}

// TestRelayRepeatsInterruptedCall checks that a container does not fail to start because the daemon stops during a call.
func TestRelayRepeatsInterruptedCall(t *testing.T) {
	r, f := Relay{Control: filepath.Join(labtest.TempDir(t), "control")}, newFake()
	l, err := net.Listen("unix", r.Control)
	require.NoError(t, err)
	stopping, stop := context.WithCancel(t.Context())
	stop()
	var restarted atomic.Bool
	driver := http.StripPrefix(strings.TrimSuffix(Path, "/"), Handler(interruptible{f}, f, slog.New(slog.DiscardHandler)))
	daemon := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if !restarted.Swap(true) {
			req = req.WithContext(stopping)
		}
		driver.ServeHTTP(w, req)
	})}
	go func() { _ = daemon.Serve(l) }()
	defer daemon.Close()
	answer, err := r.ask(t.Context(), "IpamDriver.RequestAddress", []byte(`{"PoolID":"weavepool"}`))
	require.NoError(t, err)
	defer answer.Body.Close()
	require.Equal(t, http.StatusOK, answer.StatusCode)
}

// TestRelayWithoutDaemon checks how long Docker waits while no daemon runs. The calls that stop a container
// succeed at once. Other calls wait for a restart, and fail before Docker would give up after 15 seconds.
func TestRelayWithoutDaemon(t *testing.T) {
	r := Relay{Control: filepath.Join(labtest.TempDir(t), "control")}
	synctest.Test(t, func(t *testing.T) {
		call := func(method string) (status int, took time.Duration) {
			request := httptest.NewRequest(http.MethodPost, "/"+method, strings.NewReader("{}"))
			request.SetPathValue("method", method)
			response := httptest.NewRecorder()

			began := time.Now()
			r.pass(response, request)
			return response.Code, time.Since(began)
		}

		for _, method := range []string{"NetworkDriver.Leave", "NetworkDriver.EndpointOperInfo", "NetworkDriver.DeleteEndpoint", "IpamDriver.ReleaseAddress"} {
			status, took := call(method)
			require.Equal(t, http.StatusOK, status, method)
			require.Zero(t, took, method)
		}

		status, took := call("IpamDriver.RequestAddress")
		require.Equal(t, http.StatusServiceUnavailable, status)
		require.InDelta(t, 10, took.Seconds(), 0.2)
	})
}
