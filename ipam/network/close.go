package network

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"time"
)

var errClosed = fmt.Errorf("network: %w", net.ErrClosed)

// flushTimeout is how long Close waits for other peers to confirm the last changes.
const flushTimeout = 2 * time.Second

// Close stops the Registry and leaves its channels, so that a new Registry can use the bus and the
// allocator. It waits up to two seconds for the last changes to reach another peer, and then for
// [Registry.Run], so callbacks must not call it. If Run was not called, Close stores nothing.
//
// Waiting and later calls that need other peers or the disk fail with an error that wraps
// [net.ErrClosed]. The allocator still avoids the subnets of the networks, and keeps the virtual
// addresses. The other peers keep this peer's backends and offers while it is a member. To withdraw
// them, first pass nil to [Registry.SetBackends] and [Registry.SetOffers].
//
// Close is idempotent, and does nothing if r is nil. If the bus cannot leave channels, the Registry
// stops anyway, and the error wraps [errors.ErrUnsupported].
func (r *Registry) Close() error {
	if r == nil {
		return nil
	}
	r.closing.Do(r.stop)

	if err := cmp.Or(r.cluster.records.Close(), r.cluster.calls.Close()); err != nil {
		return fmt.Errorf("network: %w", err)
	}
	return nil
}

// stop ends Run and the calls that wait for it.
func (r *Registry) stop() {
	// A program that has not called Run is cleaning up after a failed start, and has nothing to hand over.
	if r.run.Check() == nil {
		ctx, cancel := context.WithTimeout(context.Background(), flushTimeout)
		_ = r.cluster.records.Flush(ctx) // the other peers may have no Registry
		cancel()
	}

	r.stopper.Stop()
	r.cluster.close()
}

// whileOpen runs a blocking call of the program, and cancels it when the Registry is closed. Nothing else
// would end the waits of that call once Run has returned.
func whileOpen[T any](ctx context.Context, c *cluster, call func(context.Context) (T, error)) (result T, err error) {
	if err := c.checkOpen(); err != nil {
		return result, err
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(c.open, cancel)
	defer stop()

	result, err = call(ctx)
	if err != nil {
		return result, cmp.Or(c.checkOpen(), err)
	}
	return result, nil
}
