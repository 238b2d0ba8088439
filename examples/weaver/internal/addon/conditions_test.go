package addon

import (
	"context"
	"io"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"k8s.io/client-go/rest"
)

// TestFarewell checks that a stopping add-on waits for a busy API server to record the stop, but for at most 5 s.
func TestFarewell(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var accepted []byte
		stop := func(delay time.Duration) time.Duration {
			busy := transport(func(q *http.Request) (_ *http.Response, err error) {
				select {
				case <-q.Context().Done():
					return nil, q.Context().Err()
				case <-time.After(delay):
				}
				accepted, err = io.ReadAll(q.Body)
				require.NoError(t, err)
				return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody, Request: q}, nil
			})
			a, err := New(Config{Node: "n1", Control: "unused.sock", API: &rest.Config{Host: "http://none", Transport: busy}})
			require.NoError(t, err)
			ctx, cancel := context.WithCancel(t.Context())
			cancel()
			start := time.Now()
			newNodes(a).keepConditions(ctx)
			return time.Since(start)
		}
		stop(4 * time.Second)
		require.Contains(t, string(accepted), `"reason":"Stopped"`)
		require.Equal(t, 5*time.Second, stop(time.Hour))
	})
}
