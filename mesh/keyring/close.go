package keyring

import (
	"cmp"
	"fmt"

	"github.com/overweave/overweave/mesh/gossip"
)

// Close stops the manager and leaves its channels, so that a new Manager can use the bus. It waits up to
// two seconds for the last orders to be sent, and then for [Manager.Run] and for the orders that are being
// stored. The fields of [Config] must therefore not call it.
//
// The router keeps its passwords and revocations, but this peer misses later orders until it has a new
// Manager. Give the new Manager the same [Config.Store], because it replaces
// the router's revocations with the revocations that it knows.
//
// Later calls of [Manager.Submit] and [Manager.Survey], and surveys in progress, fail with an error that
// wraps [net.ErrClosed].
//
// Close is idempotent. If the bus cannot leave channels, the manager stops anyway, and the error wraps
// [errors.ErrUnsupported].
func (m *Manager) Close() error {
	var err error
	if m.sender != nil {
		err = gossip.DrainAndLeave(m.sender)
	}

	m.mu.Lock()
	m.closed = true
	m.mu.Unlock()

	m.stopper.Stop()
	m.awaitWriter() // Run may not have been called

	if err := cmp.Or(err, m.calls.Close()); err != nil {
		return fmt.Errorf("keyring: leave channel: %w", err)
	}
	return nil
}

func (m *Manager) isClosed() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.closed
}
