package movable

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// A host is informed once it has received the records of a cluster that has addresses. Until then, it cannot tell
// whether an unknown ID is new. The answer of another new host does not count, because two new hosts may
// meet before they reach the cluster.

// informedMethod asks a host whether it is informed.
const informedMethod = "informed"

// maxWitnesses limits the hosts that a new host asks about an ID.
const maxWitnesses = 5

// pollInterval is how soon a new host looks again for members or for the ring, which cause no events.
const pollInterval = 100 * time.Millisecond

// WaitKnown is like WaitSync for a caller that is about to take an unknown ID for a new workload. A host
// that has peers, but has never reached any of them, waits until it does, unless it is a founder.
func (d *Directory) WaitKnown(ctx context.Context) error {
	if !d.informed.Load() && !d.isFounder() {
		if err := d.awaitPeers(ctx); err != nil {
			return d.explainWait(err)
		}
	}
	return d.WaitSync(ctx)
}

// isFounder reports whether this host is the first seed of the ring, or may create the ring alone. Such a host
// has to work before its peers are installed. If every seed counted, a seed that joins later could create a
// second copy of a parked workload, without its access lists.
func (d *Directory) isFounder() bool {
	if d.cfg.Pools.V4 == nil {
		return false
	}

	status := d.cfg.Pools.V4.Status()
	if len(status.Entries) == 0 {
		return status.Bootstrap == ipam.Consensus(1).String()
	}
	return d.seedRank() == 0
}

// seedRank returns this host's place among the ring's seeds, in the order of their names, or -1.
func (d *Directory) seedRank() int {
	if d.cfg.Pools.V4 == nil {
		return -1
	}
	return slices.Index(d.cfg.Pools.V4.Status().Seeds, d.cfg.Bus.Self().Name)
}

// witnesses returns the hosts to ask about an ID after an allocation, or nil if this host is informed. The
// ring may have overtaken the records, but the owners of its ranges have them.
func (d *Directory) witnesses() []peer.Name {
	if d.informed.Load() {
		return nil
	}

	ring := d.readRing()
	hosts := d.reachableOwners(ring, d.cfg.WeaveNetPeers())
	switch {
	case len(hosts) > 0:
		chans.Wake(d.ringSeen)
	case len(ring.entries) > 0: // this host has founded the cluster, or the other owners run Weave Net
		d.setInformed()
	}
	return hosts
}

// reachableOwners returns up to maxWitnesses other members that own ranges of a ring, leaving out except.
func (d *Directory) reachableOwners(r ring, except []peer.Name) (hosts []peer.Name) {
	for _, e := range r.entries {
		if slices.Contains(except, e.Peer) {
			continue
		}

		_, isMember := d.cfg.Bus.Member(e.Peer)
		if isMember && e.Peer != d.cfg.Bus.Self().Name && !slices.Contains(hosts, e.Peer) {
			hosts = append(hosts, e.Peer)
		}
	}
	return hosts[:min(len(hosts), maxWitnesses)]
}

// explainWait returns the error of WaitKnown. A new host usually lacks the address ring too, and callers
// test for ipam.ErrNoRing.
func (d *Directory) explainWait(cause error) error {
	if ring := d.readRing(); ring.universe.IsValid() && len(ring.entries) == 0 {
		return fmt.Errorf("this host has never reached its peers, and is %w: %w", ipam.ErrNoRing, cause)
	}
	return fmt.Errorf("this host has never reached its peers: %w", cause)
}

// becomeInformed waits until this host is informed, so that it can work alone after a restart.
func (d *Directory) becomeInformed(ctx context.Context) {
	if d.informed.Load() || d.awaitPeers(ctx) != nil {
		return
	}

	// A host without peers may still be told to connect to a cluster.
	ring := d.readRing()
	hasRing := len(ring.entries) > 0 || !ring.universe.IsValid()
	if hasRing && len(d.cfg.Bus.Members()) > 1 {
		d.setInformed()
		return
	}

	if ring.universe.IsValid() && d.awaitOwner(ctx) == nil {
		d.setInformed()
	}
}

// awaitOwner waits for the ring, and until an informed owner has had the time to send its records. The
// first synchronization proves nothing, because its source may have been another new host.
func (d *Directory) awaitOwner(ctx context.Context) error {
	poll := backoff.Delay{Min: pollInterval, Max: syncTimeout}
	grace := backoff.Delay{Min: syncTimeout, Max: time.Hour} // a leaf pays for each question

	for !d.informed.Load() {
		owners := d.reachableOwners(d.readRing(), nil)
		pause := poll.Next()
		if len(owners) > 0 {
			pause = grace.Next()
		}
		if err := backoff.Sleep(ctx, pause); err != nil {
			return err
		}

		for _, host := range owners {
			if d.isInformed(ctx, host) {
				return nil
			}
		}
	}
	return nil
}

// isInformed asks another host whether it is informed. Weave Net only has to be connected.
func (d *Directory) isInformed(ctx context.Context, host peer.Name) (informed bool) {
	if slices.Contains(d.cfg.WeaveNetPeers(), host) {
		return true
	}

	err := d.cfg.Calls.Call(ctx, host, informedMethod, struct{}{}, &informed)
	return err == nil && informed
}

func (d *Directory) handleInformed(context.Context, peer.Name, struct{}) (bool, error) {
	return d.informed.Load(), nil
}

// retireWitnesses makes this host informed soon after a request has asked witnesses. Otherwise owners that
// never respond, such as Weave Net behind a relay, would delay every further request.
func (d *Directory) retireWitnesses(ctx context.Context) {
	select {
	case <-d.ringSeen:
	case <-ctx.Done():
		return
	}

	if backoff.Sleep(ctx, syncTimeout) == nil { // time for the records to follow the ring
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

	// Weave Net never answers, and the mesh recognizes it only over a direct connection.
	errSilent := errors.New("the peers do not answer")
	timing.Go(func() {
		if d.awaitMember(ctx) == nil && backoff.Sleep(ctx, syncTimeout) == nil {
			cancel(errSilent)
		}
	})

	err := d.shared.WaitSyncReachable(ctx)
	switch {
	case context.Cause(ctx) == errSilent:
		d.setInformed()
	case err != nil:
		return err
	}

	d.learnShared()
	return nil
}

// awaitMember waits until the mesh has another member.
func (d *Directory) awaitMember(ctx context.Context) error {
	for len(d.cfg.Bus.Members()) <= 1 {
		if err := backoff.Sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
	return nil
}

// awaitHost waits for up to syncTimeout until a host is a member.
func (d *Directory) awaitHost(ctx context.Context, name peer.Name) {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()

	for {
		_, isMember := d.cfg.Bus.Member(name)
		if isMember || backoff.Sleep(ctx, pollInterval) != nil {
			return
		}
	}
}

// learnShared merges all records in the map, because follow may lag behind.
func (d *Directory) learnShared() {
	for _, value := range d.shared.Prefix(recordKey) {
		d.Learn(value)
	}
}
