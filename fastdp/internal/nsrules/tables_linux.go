package nsrules

import (
	"context"
	"errors"
	"os"
	"slices"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/host/namespace"
	"github.com/overweave/overweave/internal/host/nft"
	"github.com/overweave/overweave/internal/host/nlwatch"
)

const (
	servicesTable = "overweave-services"
	exitTable     = "overweave-exit"
)

// table describes the update of an nftables table.
type table struct {
	name     string
	keep     bool             // the table must not be touched
	empty    bool             // the table is not wanted
	same     bool             // the contents have not changed since the previous update
	describe func(*nft.Batch) // adds the whole contents
	change   func(*nft.Batch) // turns the previous contents into the new contents; may be nil
	stale    *bool            // set if flows may contradict the table
}

// writeTables makes the tables of a namespace match want, except for the tables that d keeps.
func (k *kernelState) writeTables(ns *namespace.Handle, want translation, d desired) (stale staleFlows, err error) {
	old := k.rules
	generation, _ := nft.Generation(ns.Fd()) // the write then reports the error
	// If the generation differs, another program has changed some table, perhaps ours.
	trusted := generation != 0 && generation == k.generation
	tables := []table{{
		name: servicesTable, keep: d.keepServices, empty: len(want.services) == 0, same: want.services.equal(old.services), stale: &stale.services,
		describe: func(b *nft.Batch) { baseRules(b); changeRules(b, nil, want.services) },
	}, {
		name: exitTable, keep: d.keepExit, empty: len(want.exit) == 0, same: slices.Equal(want.exit, old.exit), stale: &stale.exit,
		describe: want.exit.describe,
	}}
	if trusted && len(old.services) > 0 {
		tables[0].change = func(b *nft.Batch) { changeRules(b, old.services, want.services) }
	}
	known := true
	for _, t := range tables {
		if t.keep || trusted && t.same {
			known = known && trusted
			continue
		}
		wrote, failed := t.write(ns)
		if wrote {
			generation++ // predicting the number, instead of reading it, exposes a concurrent transaction
		}
		*t.stale = wrote || !t.same // a previous run may have written the table, and ended before its review
		err = errors.Join(err, failed)
	}
	if stale.services {
		stale.former, stale.unknown = old.services.without(want.services), !trusted
	}
	if k.rules, k.generation = want, generation; err != nil || !known {
		k.generation = 0
	}
	return stale, err
}

// write updates the kernel's table, and reports whether that took a transaction.
func (t table) write(ns *namespace.Handle) (wrote bool, err error) {
	kernel := nft.NewTable(nftables.TableFamilyINet, t.name, ns.Fd())
	if t.empty {
		rules, err := kernel.Remove()
		return rules > 0, err
	}
	if t.change != nil && kernel.Update(t.change) == nil {
		return true, nil
	}
	d, err := kernel.Sync(t.describe)
	if d.Replaced {
		// Conntrack does not translate a segment that it considers out of window. The client would then
		// answer that segment with a reset, which ends the connection at the backend.
		_ = ns.Do(func() error {
			return os.WriteFile("/proc/sys/net/netfilter/nf_conntrack_tcp_be_liberal", []byte("1"), 0)
		})
	}
	return d.Replaced || len(d.Added)+d.Removed > 0, err
}

// watchTables calls changed with the IDs of the namespaces in which one of our tables has changed, or with nil if
// a table may have changed anywhere. It subscribes on the host, because a socket in a client's namespace would keep
// that namespace alive. It returns nil when ctx is canceled.
func watchTables(ctx context.Context, changed func(nsids map[int]bool)) error {
	subscription := nlwatch.Config{Protocol: unix.NETLINK_NETFILTER, Groups: []uint32{unix.NFNLGRP_NFTABLES}}
	return watchClients(ctx, subscription, changed, func(m nlwatch.Message) bool {
		c, _ := nft.ParseChange(m)
		return c.Table == servicesTable || c.Table == exitTable
	})
}

func watchClients(ctx context.Context, c nlwatch.Config, changed func(ids map[int]bool), matters func(nlwatch.Message) bool) error {
	c.AllNamespaces = true
	w, err := nlwatch.Open(c)
	if err != nil {
		return err
	}
	changed(nil)
	return w.Run(ctx, func(b nlwatch.Batch) {
		ids := map[int]bool{}
		for _, m := range b.Messages {
			if matters(m) {
				ids[m.NetNSID] = true
			}
		}
		if b.Lost {
			changed(nil)
		} else if len(ids) > 0 {
			changed(ids)
		}
	})
}
