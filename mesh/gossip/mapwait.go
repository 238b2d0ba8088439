package gossip

import (
	"context"
	"fmt"
	"sync"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/gossip/internal/replica"
	"github.com/overweave/overweave/mesh/peer"
)

// WaitSync blocks until the bus knows its members and the map has fetched all entries of one other
// peer. Call it after starting the bus, before you rely on [Map.Get] to find existing keys. Once
// the map has synchronized, WaitSync returns immediately. A peer that has not synchronized yet
// either may lack entries, so WaitSync settles for its data only if all other members are in that
// state, or after three seconds.
//
// Until a peer that has synchronized responds, WaitSync also waits while a target of the router has never
// answered, or has vanished with the channel, because that target may hold the entries. If ctx is done
// first, the error names the target. To start without it, use [Map.WaitSyncReachable]. The members of a
// restored address book count as targets too, but only for the first 32 to 37 seconds of the router.
//
// WaitSync returns nil immediately if the bus has no other members and does not expect any. On a
// bus that implements neither [SizedBus] nor [SyncBus], that includes a peer that has not connected
// yet, so call WaitSync only after joining the cluster.
//
// The first peer of a channel waits until the other members have said that they lack the channel. A
// mesh.Router and package gossiptest can find that out. On other buses, and beside Weave Net, such a peer
// waits until ctx is done.
//
// WaitSync also fails if the bus cannot connect, for example because of a wrong password, or if the bus or
// the map stops.
func (m *Map) WaitSync(ctx context.Context) error {
	// A router with NoDeltas looks like Weave Net but can have a map, so no peer is ignored.
	return m.waitSync(ctx, func() []peer.Name { return nil })
}

// WaitSyncReachable is like [Map.WaitSync], but it waits neither for targets that are down, nor for
// neighbours that speak only Weave Net's protocol. The bus must still have joined its mesh.
//
// The map then counts as synchronized, for WaitSync and for other peers too, although an unreachable peer may
// hold entries. Use [Map.SetDefault] for a key that is missing, because Set would replace that peer's value.
func (m *Map) WaitSyncReachable(ctx context.Context) error {
	m.first.doWithoutTargets()
	return m.waitSync(ctx, m.channel.LegacyPeers)
}

// waitSync does not ask the peers that ignored returns whether they have the channel.
func (m *Map) waitSync(ctx context.Context, ignored func() []peer.Name) error {
	wait := &syncWait{first: m.first, channel: m.channel}
	return wait.run(ctx, m.config.Bus, m.config.Channel, func(ctx context.Context) error {
		if chans.IsClosed(m.stopped) {
			return errStopped
		}

		m.first.checkTargets(m.channel)
		m.acceptFreshSources()
		if wait.skipProbe() {
			return nil
		}

		if m.seekSource() && wait.endIfNobodyElse(ctx, ignored()) {
			m.mu.Lock()
			defer m.mu.Unlock()
			m.release()
		}
		return nil
	})
}

// finishSync lets the first synchronization end even if the program never calls WaitSync.
func (m *Map) finishSync() {
	// Until a peer has been heard, NewMap may still be setting m.channel.
	if !m.first.fresh() || !m.first.heard() {
		return
	}

	m.first.checkTargets(m.channel)
	if m.first.settled() {
		m.acceptFreshSources()
	}
}

// acceptFreshSources calls the method of firstSync, unless a pull may be about to bring better data.
func (m *Map) acceptFreshSources() {
	m.mu.Lock()
	pulling := m.repair.pulling()
	m.mu.Unlock()

	if !pulling {
		m.first.acceptFreshSources(m.config.Bus)
	}
}

// seekSource gossips the digest if the first synchronization lacks a peer to pull from. It reports whether
// it did.
func (m *Map) seekSource() bool {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.repair.pulling() || !m.first.fresh() {
		return false
	}

	m.sender.Gossip(mapDigest{m})
	return true
}

// A flush is a call of Flush that is waiting for confirmations.
type flush struct {
	pending replica.Handover
	done    chan struct{} // closed when pending becomes empty
}

// Flush blocks until other peers have confirmed all writes that the map held when Flush was called, so
// that the writes survive a crash of the local peer. It does not wait for every peer. Flush takes at
// least 10 ms and a round trip, so flush a batch of writes rather than each write.
//
// Flush fails if ctx is done, the bus stops or the map is closed first.
// It fails immediately with [ErrUnreachable] if the bus has no other members and does not expect any (see
// [SizedBus]). The writes stay in the map in any case. The Leave method of mesh.Router flushes all maps.
func (m *Map) Flush(ctx context.Context) error {
	m.mu.Lock()
	f := &flush{m.replica.Handover(), make(chan struct{})}
	if len(f.pending) == 0 {
		m.mu.Unlock()
		return nil
	}
	m.flushes[f] = struct{}{}
	m.mu.Unlock()

	var sending sync.WaitGroup
	defer sending.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	sending.Go(func() { // a program that shuts down may stop the map before it leaves the mesh
		select {
		case <-m.stopped:
			m.sendUnicasts(ctx)
		case <-ctx.Done():
		}
	})
	err := await(ctx, m.config.Bus, m.sender, f.done, func() error {
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.closed {
			return errStopped
		}
		m.sender.Gossip(mapDigest{m})
		return nil
	})
	if err != nil {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.flushes, f)
		return fmt.Errorf("gossip: flush %s: %w", m.config.Channel, err)
	}
	return nil
}

// confirm ends the flushes whose last writes the sender of a pull has seen. The caller holds mu.
func (m *Map) confirm(pull *replica.Message) {
	for f := range m.flushes {
		f.pending.Confirm(pull)
		if len(f.pending) == 0 {
			close(f.done)
			delete(m.flushes, f)
		}
	}
}

// OnLeave refuses further writes and flushes the map.
func (r mapReceiver) OnLeave(ctx context.Context) error {
	r.m.mu.Lock()
	r.m.leaving = true
	r.m.release()
	r.m.mu.Unlock()
	if r.m.topic != nil && !r.m.topic.hasRetained() {
		return nil
	}
	return r.m.Flush(ctx)
}
