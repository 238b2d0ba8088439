package attach

import (
	"context"

	"github.com/overweave/overweave/internal/kernel/namespace"
)

// A lockKey names an ID, a namespace, or a hypervisor's device. A request locks its ID last.
type lockKey struct {
	id        string
	device    string
	namespace namespace.Identity
}

// Lock waits until no other change works on the ID, and locks it. The ID need not have a record.
func (t *Table) Lock(ctx context.Context, id string) (unlock func(), err error) {
	return t.lock(ctx, lockKey{id: id})
}

// Working reports whether a change to a workload is in progress, for example waiting for an address.
func (t *Table) Working(id string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.busy[lockKey{id: id}] != nil
}

func (t *Table) lock(ctx context.Context, key lockKey) (unlock func(), err error) {
	for {
		unlock, unlocked := t.tryLock(key)
		if unlock != nil {
			return unlock, nil
		}

		select {
		case <-unlocked:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// tryLock takes a lock if it is free. Otherwise it returns a channel that is closed when the lock is released.
func (t *Table) tryLock(key lockKey) (unlock func(), unlocked <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if held, taken := t.busy[key]; taken {
		return nil, held
	}

	held := make(chan struct{})
	t.busy[key] = held
	return func() {
		t.mu.Lock()
		delete(t.busy, key)
		t.mu.Unlock()
		close(held)
	}, nil
}
