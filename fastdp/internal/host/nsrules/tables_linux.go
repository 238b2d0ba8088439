package nsrules

import (
	"context"
	"errors"
	"slices"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/nlwatch"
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
	missing  bool             // the table is known not to exist
	unknown  bool             // no previous update has written the table
	same     bool             // the contents have not changed since the previous update
	describe func(*nft.Batch) // adds the whole contents
	change   func(*nft.Batch) // turns the previous contents into the new contents; may be nil
}

// writeTables makes the tables of a namespace match want, except for the tables that d keeps.
func (k *kernelState) writeTables(ns *namespace.Handle, want translation, d desired) (stale staleFlows, err error) {
	old := k.rules
	generation, _ := nft.Generation(ns.Fd()) // the write then reports the error
	// If the generation differs, another program has changed some table, perhaps ours.
	trusted := generation != 0 && generation == k.generation
	tables := []table{{
		name: servicesTable, keep: d.keepServices, empty: want.services.Len() == 0, same: want.services.sameRules(old.services),
		missing: trusted && old.services.Len() == 0,
		unknown: old.services.Len() == 0,
		describe: func(b *nft.Batch) {
			baseRules(b)
			listRules(b, want.services.versions())
			reopenRules(b, want.services.versions())
			changeRules(b, Services{}, want.services)
		},
	}, {
		name: exitTable, keep: d.keepExit, empty: len(want.exit) == 0, same: slices.Equal(want.exit, old.exit),
		describe: want.exit.describe,
	}}
	if trusted && old.services.Len() > 0 && slices.Equal(old.services.versions(), want.services.versions()) {
		tables[0].change = func(b *nft.Batch) { changeRules(b, old.services, want.services) }
	}
	var last *flowList
	if trusted && old.services.Len() > 0 && want.services.Len() == 0 { // the list is about to be removed with its table
		last, _ = readList(ns, old.services)
	}
	known := true
	var results [2]outcome
	for i, t := range tables {
		if t.keep || trusted && t.same {
			known = known && trusted
			continue
		}
		var failed error
		results[i], failed = t.write(ns)
		if results[i] != unchanged {
			generation++ // predicting the number, instead of reading it, exposes a concurrent transaction
		} else if !t.same { // a previous run may have written the table and exited before its review
			results[i] = edited
		}
		err = errors.Join(err, failed)
	}
	former := old.services.lost(want.services) // the loss of a distant backend changes no table
	if services, exit := results[0], results[1]; services != unchanged || exit != unchanged || len(former) > 0 {
		stale = staleFlows{exit: exit != unchanged, former: former, unknown: !trusted, unlisted: services == replaced, last: last}
		// A further backend does not affect any flow.
		suspect := stale.unknown || stale.unlisted || old.services.gains(want.services)
		stale.services = len(former) > 0 || (services != unchanged && suspect)
	}

	// A table that a previous run has left behind may still lack some of the settings.
	hasServices := want.services.Len() > 0
	adopted := hasServices && old.services.Len() == 0
	if adopted || slices.Contains(results[:], replaced) {
		if hasFlows := prepareConntrack(ns, hasServices); !hasFlows {
			stale = staleFlows{}
		}
	}

	k.rules, k.generation = want, generation
	if err != nil || !known {
		k.generation = 0
	}
	return stale, err
}

// An outcome describes how a write changed a table. Any change takes exactly one transaction.
type outcome int

const (
	unchanged outcome = iota
	edited            // or removed
	replaced          // or created
)

// write updates the kernel's table.
func (t table) write(ns *namespace.Handle) (outcome, error) {
	kernel := nft.NewTable(nftables.TableFamilyINet, t.name, ns.Fd())
	if t.empty {
		rules, err := kernel.Remove()
		if rules == 0 {
			return unchanged, err
		}
		return edited, err
	}

	// Sync would describe all elements three times, only to find that there is no table yet.
	if t.unknown && !t.missing {
		chains, err := kernel.Chains()
		t.missing = err == nil && len(chains) == 0
	}
	if t.missing && kernel.Create(t.describe) == nil {
		return replaced, nil
	}
	if t.change != nil && kernel.Update(t.change) == nil {
		return edited, nil
	}
	switch d, err := kernel.Sync(t.describe); {
	case d.Replaced:
		return replaced, err
	case len(d.Added)+d.Removed > 0:
		return edited, err
	default:
		return unchanged, err
	}
}

// watchTables calls changed for the transactions that change one of our tables in any namespace, or with nil if
// a table may have changed anywhere. It subscribes on the host, because a socket in a client's namespace would keep
// that namespace alive. It returns nil when ctx is canceled.
func watchTables(ctx context.Context, changed func(notices)) error {
	subscription := nlwatch.Config{Protocol: unix.NETLINK_NETFILTER, Groups: []uint32{unix.NFNLGRP_NFTABLES}}
	touched := map[int]bool{} // the namespaces whose commit has not been announced yet
	return watchClients(ctx, subscription, changed, func(m nlwatch.Message) (generation uint32, matters bool) {
		if generation, ok := nft.ParseCommit(m); ok {
			defer delete(touched, m.NetNSID)
			return generation, touched[m.NetNSID]
		}
		if c, _ := nft.ParseChange(m); c.Table == servicesTable || c.Table == exitTable {
			touched[m.NetNSID] = true
		}
		return 0, false
	})
}

func watchClients(ctx context.Context, c nlwatch.Config, changed func(notices), parse func(nlwatch.Message) (generation uint32, matters bool)) error {
	c.AllNamespaces = true
	w, err := nlwatch.Open(c)
	if err != nil {
		return err
	}
	changed(nil)
	return w.Run(ctx, func(b nlwatch.Batch) {
		ids := notices{}
		for _, m := range b.Messages {
			if generation, matters := parse(m); matters {
				ids[m.NetNSID] = generation
			}
		}
		if b.Lost {
			changed(nil)
		} else if len(ids) > 0 {
			changed(ids)
		}
	})
}
