package httpapi

import (
	"context"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/escape"
	"github.com/overweave/overweave/internal/base/backoff"
)

// waitingInterval is the interval at which the daemon checks why a request takes long, and informs the client.
const waitingInterval = 2 * time.Second

// WhileWaiting calls f. If f takes long, it sends interim responses with the reason to clients that support them.
func WhileWaiting(w http.ResponseWriter, r *http.Request, reason func() string, f func()) {
	if r.Header.Get(api.WaitingHeader) != "" {
		var telling sync.WaitGroup
		defer telling.Wait() // no interim response may be written concurrently with the answer
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		telling.Go(func() { tellReasons(ctx, w, reason) })
	}
	f()
}

// tellReasons sends the reason when it changes, until ctx is canceled.
func tellReasons(ctx context.Context, w http.ResponseWriter, reason func() string) {
	for last := ""; backoff.Sleep(ctx, waitingInterval) == nil; {
		if now := escape.Line(strings.ReplaceAll(reason(), "\n", "; ")); now != last {
			last = now
			w.Header().Set(api.WaitingHeader, now)
			w.WriteHeader(http.StatusProcessing)
			w.Header().Del(api.WaitingHeader)
		}
	}
}
