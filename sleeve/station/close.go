package station

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh"
)

const (
	// farewell is the timeout for each of the two phases of leave: draining the TCP connections,
	// and releasing the name and the address.
	farewell = time.Second
	// settle is the time allowed for messages to reach the neighbours.
	settle = 50 * time.Millisecond
	// flushInterval is the polling interval for the send queues of the mesh connections.
	flushInterval = 5 * time.Millisecond
)

// Close leaves the network and waits for all goroutines to exit. It spends up to a second
// delivering data that was written to already closed connections; sockets that are still open fail.
// It then spends up to another second withdrawing the station's name and, unless [Config.Dir] is
// set, releasing its address. If the node had failed earlier, Close returns the cause. Close is
// idempotent.
func (n *Node) Close() error {
	n.closing.Do(func() {
		n.leave()
		n.stop()
		n.err = n.explain(n.parts.Wait())
		if n.store != nil {
			n.err = errors.Join(n.err, n.store.Close())
		}
	})
	return n.err
}

// leave drains and stops the TCP/IP stack, and then tells the peers that the name and the address
// are free.
func (n *Node) leave() {
	ctx, cancel := context.WithTimeout(context.Background(), farewell)
	defer cancel()
	if n.networks != nil {
		n.networks.SetBackends(nil)
	}
	_ = n.port.Drain(ctx) // best effort
	cancel()              // the TCP connections have drained, so the switch need not wait for the peers
	n.sw.Drain(ctx)
	n.names.UnregisterAll()
	ctx, cancelRest := context.WithTimeout(context.Background(), farewell) // Drain may have used up the first timeout
	defer cancelRest()
	n.releaseAddress(ctx)
	n.flush(ctx)
}

// releaseAddress gives up the address of a station without a directory. Even a failed Join may have been
// granted an address.
func (n *Node) releaseAddress(ctx context.Context) {
	if n.ipam == nil || n.store != nil {
		return
	}

	if err := n.ipam.Release(ctx); err != nil {
		n.cfg.Log.Warn("cannot release address", "err", err)
	}
}

// flush waits until the send queues to all neighbours are empty, or until ctx is done.
func (n *Node) flush(ctx context.Context) {
	queued := func(c mesh.ConnStatus) bool { return c.Queue > 0 }
	for wait := settle; len(n.router.Members()) > 1; wait = flushInterval {
		if backoff.Sleep(ctx, wait) != nil || !slices.ContainsFunc(n.router.Status().Connections, queued) {
			return
		}
	}
}
