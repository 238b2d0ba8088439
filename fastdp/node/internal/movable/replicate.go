package movable

import (
	"context"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/gossip"
)

// The shared map only transports the records. Its last-writer-wins rule may pick a lower term, and a value
// disappears with its writer. In both cases, any host that has a later record writes that record again.
const (
	channel   = "overweave-workloads"
	recordKey = "record/" // and an ID
	holderKey = "holder/" // and the name of a peer that holds the reserved addresses in its ranges
)

const (
	// syncTimeout limits the wait for the records of other hosts, which may be down or run Weave Net.
	syncTimeout = 5 * time.Second
	// spreadTimeout limits the wait for another host to confirm a write, for the same reason.
	spreadTimeout = time.Second
	// A host waits for a random time of up to republishSlot per member before it repairs the map, so that only the
	// first few hosts write.
	republishSlot = 50 * time.Millisecond
)

// WaitSync waits until this run has the records of another host, or for syncTimeout after the start.
func (d *Directory) WaitSync(ctx context.Context) error {
	if chans.IsClosed(d.synced) { // even if ctx is done, so that the caller reports the real cause of its timeout
		return nil
	}

	select {
	case <-d.synced:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Shared returns the map that carries the records. Other parts of the node may use further key prefixes.
func (d *Directory) Shared() *gossip.Map { return d.shared }

// Spread waits briefly until another host has this host's changes, so that they survive the loss of this host.
func (d *Directory) Spread(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, spreadTimeout)
	defer cancel()
	_ = d.shared.Flush(ctx) // the map keeps sending the changes
}

// publish writes an entry to the map. A lasting write would make the map remember this run for ever.
func (d *Directory) publish(e entry) {
	options := []gossip.SetOption{gossip.WhileMember()}
	if !e.Live() {
		options = append(options, gossip.WithTTL(e.remaining()))
	}
	_ = d.shared.Set(recordKey+e.ID, e.encoded, options...) // if the map has stopped, the next run publishes the entry
}

// follow merges the records in the map until ctx is canceled.
func (d *Directory) follow(ctx context.Context) {
	for event := range d.shared.WatchPrefix(ctx, recordKey) {
		e, err := decode(event.Value)
		if err == nil && d.merge(e) {
			continue
		}
		d.markOutdated(strings.TrimPrefix(event.Key, recordKey))
	}
}

// markOutdated makes republish compare a record with the map.
func (d *Directory) markOutdated(id string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.outdated[id] = true
	chans.Wake(d.republishDue)
}

// republish writes the records that the map lacks, until ctx is canceled.
func (d *Directory) republish(ctx context.Context) {
	d.synchronize(ctx)
	for {
		for _, e := range d.takeOutdated() {
			value, _ := d.shared.Get(recordKey + e.ID)
			published, _ := decode(value) // any record supersedes a missing or malformed value
			merged, news := join(published, e)
			if news && !merged.expired() {
				d.publish(merged)
			}
		}
		select {
		case <-d.republishDue:
		case <-ctx.Done():
			return
		}
		slots := time.Duration(1 + len(d.cfg.Bus.Members()))
		pause := rand.N(slots * republishSlot)
		if d.cfg.Bus.Self().Leaf { // any other host goes first
			pause += slots * republishSlot
		}
		if backoff.Sleep(ctx, pause) != nil {
			return
		}
	}
}

func (d *Directory) synchronize(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	_ = d.shared.WaitSyncReachable(ctx) // the stored records have to do
	d.learnShared()
	close(d.synced)
}

func (d *Directory) takeOutdated() (list []entry) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for id := range d.outdated {
		if e, known := d.entries[id]; known {
			list = append(list, e)
		}
	}
	clear(d.outdated)
	return list
}

// expire forgets the workloads that were detached long ago, until ctx is canceled.
func (d *Directory) expire(ctx context.Context) {
	for backoff.Sleep(ctx, time.Hour) == nil {
		d.mu.Lock()
		for id, e := range d.entries {
			if e.expired() {
				delete(d.entries, id)
				d.cfg.Store.DeleteMovableLater(id)
			}
		}
		d.mu.Unlock()
	}
}
