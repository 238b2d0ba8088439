package nodeext

import (
	"context"

	"github.com/overweave/overweave/fastdp/node/internal/waits"
)

// TrackWaits traces one request to a node, so that a server can tell its client why the request is slow.
// Pass the returned context to the request. While the request waits for other hosts, for a reason that
// the node's status does not reveal, current returns a text that completes the phrase "waiting for".
// Otherwise it returns "". It may be called from any goroutine.
func TrackWaits(ctx context.Context) (_ context.Context, current func() string) {
	return waits.Track(ctx)
}
