package network

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh/gossip"
)

// downloadPatience is how long a download of the map may make no progress before it counts as abandoned. The
// peers that had the map have probably left.
const downloadPatience = 30 * time.Second

// find runs a query for a network. If the query finds nothing while this peer is still fetching the map, find
// waits and repeats it. Registry.WaitSync does not wait that long, because a restarted peer must go on with
// its stored networks.
func (r *replicator) find(ctx context.Context, query func() (Network, error)) (Network, error) {
	n, err := query()
	if !errors.Is(err, ErrNotFound) || !r.isDownloading() {
		return n, err
	}
	if err := r.awaitDownload(ctx); err != nil {
		return Network{}, fmt.Errorf("this peer is still fetching the networks: %w", err)
	}
	return query()
}

// lookup implements [Registry.Lookup] for a normalized name.
func (r *replicator) lookup(ctx context.Context, name string) (Network, error) {
	return r.find(ctx, func() (Network, error) { return r.catalog.lookup(ctx, name) })
}

// isDownloading reports whether another peer has offered its map, and awaitDownload has not succeeded yet.
func (r *replicator) isDownloading() bool {
	return !r.downloaded.Load() && r.cluster.records.Status().Pulls > 0
}

// awaitDownload waits until the map has been fetched from another peer, and learns its networks.
func (r *replicator) awaitDownload(ctx context.Context) error {
	for {
		before := r.cluster.records.Status().PulledBytes
		limited, cancel := context.WithTimeout(ctx, downloadPatience)
		err := r.cluster.records.WaitSyncReachable(limited)
		cancel()
		if errors.Is(err, gossip.ErrStopped) {
			return err
		}
		if err == nil || r.cluster.records.Status().PulledBytes == before {
			break
		}
	}
	if err := backoff.Sleep(ctx, reactionTime); err != nil { // the writer of some records may just have left
		return err
	}
	r.learn(r.allKeys())
	r.downloaded.Store(true)
	return nil
}
