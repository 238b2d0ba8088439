//go:build kubernetes

package addon_test

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestNodesPortAcceptsNoChanges sends requests as root on the host's network, as many pods can.
func TestNodesPortAcceptsNoChanges(t *testing.T) {
	r := newRig(t)
	a := r.cluster().node("a", 1)
	r.await(a.start())

	for _, path := range []string{"/status", "/ready", "/metrics", "/status/ipam"} {
		require.NoError(t, a.probe(path))
	}
	for _, path := range []string{"/ring", "/events"} {
		require.ErrorContains(t, a.probe(path), "403 Forbidden")
	}

	client := http.Client{Transport: &http.Transport{DialContext: a.DialContext, DisableKeepAlives: true}}
	for _, path := range []string{"/ip/web", "/connect?peer=192.0.2.9", "/attach"} {
		response, err := client.Post("http://127.0.0.1:6784"+path, "", nil)
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		require.Equal(t, http.StatusForbidden, response.StatusCode, path)
	}

	// The CNI plugin uses the control socket.
	a.pod("web").reaches(a.pod("db").addr)
}
