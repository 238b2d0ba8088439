package httpapi

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"runtime/trace"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWithProfiles(t *testing.T) {
	unix, loopback := &net.UnixAddr{Net: "unix"}, &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}
	get := func(addr net.Addr, method, path string) *httptest.ResponseRecorder {
		ctx, cancel := context.WithCancel(t.Context())
		cancel() // a recording must stop when its client has disconnected
		w, next := httptest.NewRecorder(), http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusTeapot) })
		WithProfiles(addr, next).ServeHTTP(w, httptest.NewRequestWithContext(ctx, method, path, nil))
		return w
	}
	const gzip = "\x1f\x8b"
	for path, want := range map[string]string{
		"": "heap\n", "heap?gc=1": gzip, "profile?seconds=3600": gzip, "trace": "go 1.", "goroutine?debug=2": "TestWithProfiles",
	} {
		w := get(unix, "GET", profilesPath+path)
		require.Equal(t, http.StatusOK, w.Code, path)
		require.Contains(t, w.Body.String(), want, path)
		require.Equal(t, http.StatusNotFound, get(loopback, "GET", profilesPath+path).Code, path)
	}
	for path, want := range map[string]int{
		"cmdline": 404, "profile?seconds=NaN": 400, "profile?seconds=0": 400, "trace?seconds=1e99": 400, "heap?seconds=5": 400,
	} {
		require.Equal(t, want, get(unix, "GET", profilesPath+path).Code, path)
	}
	require.Equal(t, http.StatusMethodNotAllowed, get(unix, "POST", profilesPath).Code)
	require.Equal(t, http.StatusTeapot, get(unix, "GET", "/status").Code)

	require.NoError(t, trace.Start(io.Discard))
	defer trace.Stop()
	require.Equal(t, http.StatusConflict, get(unix, "GET", profilesPath+"trace").Code)
}
