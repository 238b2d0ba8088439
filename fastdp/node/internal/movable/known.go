package movable

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/engine/backoff"
)

// WaitKnown is like WaitSync for a caller that is about to take an unknown ID for a new workload. A host
// that has peers, but has never received their records, waits until it reaches them.
func (d *Directory) WaitKnown(ctx context.Context) error {
	if !d.informed.Load() {
		if err := d.awaitPeers(ctx); err != nil {
			return fmt.Errorf("this host has never reached its peers: %w", err)
		}
	}
	return d.WaitSync(ctx)
}

// awaitPeers waits for the records of the other hosts, and stores that it has got them. It returns at once
// on a host without peers.
func (d *Directory) awaitPeers(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	// Weave Net and early releases have no records, and never answer.
	errSilent := errors.New("the peers do not answer")
	go func() {
		if d.awaitMember(ctx) == nil && backoff.Sleep(ctx, syncTimeout) == nil {
			cancel(errSilent)
		}
	}()

	err := d.shared.WaitSync(ctx)
	if err != nil && context.Cause(ctx) != errSilent {
		return err
	}

	d.learnShared()
	if !d.informed.Swap(true) {
		d.cfg.Store.SetLater(store.KeyInformed, true)
	}
	return nil
}

// awaitMember waits until the mesh has another member.
func (d *Directory) awaitMember(ctx context.Context) error {
	const poll = 100 * time.Millisecond

	for len(d.cfg.Bus.Members()) <= 1 {
		if err := backoff.Sleep(ctx, poll); err != nil {
			return err
		}
	}
	return nil
}

// learnShared merges all records in the map, because follow may lag behind.
func (d *Directory) learnShared() {
	for _, value := range d.shared.Prefix(recordKey) {
		d.Learn(value)
	}
}
