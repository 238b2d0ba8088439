package movable

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/engine/backoff"
	"github.com/overweave/overweave/ipam"
)

// WaitKnown is like WaitSync for a caller that is about to take an unknown ID for a new workload. A host
// that has peers, but has never received their records, waits until it reaches them.
func (d *Directory) WaitKnown(ctx context.Context) error {
	if !d.informed.Load() {
		if err := d.awaitPeers(ctx); err != nil {
			return d.explainWait(err)
		}
		d.setInformed()
	}
	return d.WaitSync(ctx)
}

// explainWait returns the error of WaitKnown. A new host usually lacks the address ring too, which is what
// callers test for.
func (d *Directory) explainWait(cause error) error {
	if ring := d.readRing(); ring.universe.IsValid() && len(ring.entries) == 0 {
		return fmt.Errorf("this host has never reached its peers, and is %w: %w", ipam.ErrNoRing, cause)
	}
	return fmt.Errorf("this host has never reached its peers: %w", cause)
}

// noteContact waits for the records of the peers without any request, so that the host can work alone after
// a restart. A host that has no peers yet may still be told to connect to a cluster.
func (d *Directory) noteContact(ctx context.Context) {
	if !d.informed.Load() && d.awaitPeers(ctx) == nil && len(d.cfg.Bus.Members()) > 1 {
		d.setInformed()
	}
}

func (d *Directory) setInformed() {
	if !d.informed.Swap(true) {
		d.cfg.Store.SetLater(store.KeyInformed, true)
	}
}

// awaitPeers waits for the records of the other hosts. It returns at once on a host without peers.
func (d *Directory) awaitPeers(ctx context.Context) error {
	var timing sync.WaitGroup
	defer timing.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	// Weave Net and early releases have no records, and never answer.
	errSilent := errors.New("the peers do not answer")
	timing.Go(func() {
		if d.awaitMember(ctx) == nil && backoff.Sleep(ctx, syncTimeout) == nil {
			cancel(errSilent)
		}
	})

	err := d.shared.WaitSync(ctx)
	if err != nil && context.Cause(ctx) != errSilent {
		return err
	}

	d.learnShared()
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
