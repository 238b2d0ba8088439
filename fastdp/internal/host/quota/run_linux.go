package quota

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/google/nftables"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/kernel/nft"
)

const (
	// recountInterval is the time between two checks of the multicast table, and the pause after an error.
	recountInterval = 5 * time.Second
	// lifetime is how long a limit lasts unless the next census renews it.
	lifetime = 30 * time.Second
)

// Run enforces the shares until ctx is canceled, and then lifts all limits. It logs errors and retries.
func (k *Keeper) Run(ctx context.Context) error {
	if err := Remove(k.cfg.Bridge); err != nil {
		k.cfg.Log.Warn("limits of the previous run not removed", "err", err)
	}
	var wg sync.WaitGroup
	connections := newConnectionTable(k)
	defer connections.gauge.Close()
	wg.Go(func() { poll(ctx, k.connections.log, &connections.filter, connections.check) })
	if k.cfg.Query != nil {
		groups := newGroupTable(k)
		wg.Go(func() { poll(ctx, k.groups.log, &groups.filter, groups.check) })
	}
	wg.Wait()
	return nil
}

// poll calls check until ctx is canceled, and then removes the filter.
func poll(ctx context.Context, log *slog.Logger, f *filter, check func() (pause time.Duration, err error)) {
	failing := false
	for ctx.Err() == nil {
		pause, err := check()
		if err != nil {
			pause = recountInterval
		}
		if err != nil && !failing {
			log.Warn("shares of a kernel table are not enforced", "err", err)
		}
		failing = err != nil

		// While limits are in force, the censuses depend on whole pauses.
		if pause >= idlePoll && !f.present {
			pause = backoff.UntilTick(pause)
		}
		backoff.Sleep(ctx, pause)
	}
	if err := f.set(nil); err != nil {
		log.Warn("limits not removed", "err", err)
	}
}

// elements holds the elements of nftables sets, by the name of the set.
type elements = map[string][]nftables.SetElement

// A filter is an nftables table that drops the packets with which the limited workloads would add entries.
type filter struct {
	family   nftables.TableFamily
	bridge   string
	describe func(*nft.Batch) // adds the rules, and empty sets
	present  bool
}

func tableOf(family nftables.TableFamily, bridge string) *nft.Table {
	return nft.NewTable(family, "overweave-quota-"+bridge, 0)
}

// set replaces the elements, and restarts their lifetime. It removes the table if there are no elements.
func (f *filter) set(sets elements) error {
	table := tableOf(f.family, f.bridge)
	count := 0
	for _, list := range sets {
		count += len(list)
	}
	if count == 0 && !f.present {
		return nil
	}
	if count == 0 {
		_, err := table.Remove()
		f.present = err != nil
		return err
	}
	f.present = true
	_, err := table.Sync(func(b *nft.Batch) {
		f.describe(b)
		for set, list := range sets {
			for _, e := range list {
				b.Add(set, e)
			}
		}
	})
	if err != nil {
		return err
	}
	return table.Refill(sets)
}

// Remove removes the rules of the daemon with a bridge. It succeeds if there are none.
func Remove(bridge string) error {
	_, connections := tableOf(nftables.TableFamilyINet, bridge).Remove()
	_, groups := tableOf(nftables.TableFamilyBridge, bridge).Remove()
	return errors.Join(connections, groups)
}
