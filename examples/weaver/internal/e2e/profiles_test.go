package e2e

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	_ "github.com/overweave/overweave/examples/weaver/daemon" // for TestEmbeddedDaemonPublishesNoProfiles
)

// getProfile returns the raw response of one of the host's listeners to a request for the goroutine profile.
func (h *host) getProfile(address string) string {
	request := "GET /debug/pprof/goroutine?debug=1 HTTP/1.0\r\nHost: " + api.Host + "\r\n\r\n"
	return h.exchange(h.t, address, stream{head: request})
}

// TestProfiles checks that the control socket is the only listener with profiles.
func TestProfiles(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	h.start("--mode", "bridge", "--weave-addr", "127.0.0.1:7001", "--status-addr", "127.0.0.1:7002",
		"--metrics-addr", "127.0.0.1:7003", "--ui-addr", "127.0.0.1:7004")
	require.Contains(t, h.getProfile(h.socket()), "goroutine profile: total")
	for _, address := range []string{"127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003", "127.0.0.1:7004"} {
		response := h.getProfile(address)
		require.True(t, strings.HasPrefix(response, "HTTP/1.0 4"), "%s: %s", address, response)
	}
}

// TestEmbeddedDaemonPublishesNoProfiles fails if the daemon imports net/http/pprof.
func TestEmbeddedDaemonPublishesNoProfiles(t *testing.T) {
	_, pattern := http.DefaultServeMux.Handler(httptest.NewRequest(http.MethodGet, "/debug/pprof/", nil))
	require.Empty(t, pattern)
}
