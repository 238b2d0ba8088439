package main

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/internal/member/membertest"
)

func TestNeedsPassword(t *testing.T) {
	t.Setenv("PASSWORD", "")
	require.ErrorContains(t, run(t.Context(), nil, io.Discard), "PASSWORD is not set")
}

func TestTwoPeers(t *testing.T) {
	// expect repeats a request until it gets the wanted response.
	expect := func(method, url, body string, status int, want string) {
		t.Helper()
		require.EventuallyWithT(t, func(t *assert.CollectT) {
			request, err := http.NewRequest(method, "http://"+url, strings.NewReader(body))
			require.NoError(t, err)
			response, err := http.DefaultClient.Do(request)
			require.NoError(t, err)
			defer response.Body.Close()
			got, _ := io.ReadAll(response.Body)
			require.Equal(t, status, response.StatusCode)
			require.Contains(t, string(got), want)
		}, time.Minute, 20*time.Millisecond)
	}
	seed, one, two := membertest.FreeAddr(t), membertest.FreeAddr(t), membertest.FreeAddr(t)
	membertest.Start(t, run, "-listen", seed, "-http", one)
	expect("PUT", one+"/colour", "blue", http.StatusOK, "")

	membertest.Start(t, run, "-listen", "127.0.0.1:0", "-http", two, seed)
	expect("GET", two+"/colour", "", http.StatusOK, "blue")
	expect("GET", two+"/", "", http.StatusOK, "colour\n")
	expect("DELETE", two+"/colour", "", http.StatusOK, "")
	expect("GET", one+"/colour", "", http.StatusNotFound, "")

	expect("PUT", one+"/lease?ttl=50ms", "x", http.StatusOK, "")
	expect("GET", one+"/lease", "", http.StatusNotFound, "")
	expect("PUT", one+"/lease?ttl=soon", "x", http.StatusBadRequest, "invalid duration")
	expect("PUT", one+"/lease?ttl=-1s", "x", http.StatusBadRequest, "not positive")
}
