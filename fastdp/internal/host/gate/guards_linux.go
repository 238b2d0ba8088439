package gate

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables/expr"

	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
	"github.com/overweave/overweave/fastdp/internal/host/gate/nftchecks"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/prereq"
)

// This file decides which guards a port has, and keeps the bridge table for them.
//
// Every frame on the bridge pays for that table, and its rules cost several times as much as a tc filter. The default
// guards are therefore in the table only for the ports that cannot have them in tc. Config.RAGuard and Config.SpoofGuard
// are always in both places.

// guarded returns a port with the guards that the host's configuration asks for, or the zero Port if there are none.
func (k *Keeper) guarded(p Port) (c checks.Port) {
	if !p.Attached || p.Router {
		return c
	}

	facts := p.facts()
	c.RA = k.cfg.RAGuard || (p.hasDefaultGuards() && !k.cfg.NoRAGuard)
	switch {
	case p.Unknown:
	case k.cfg.SpoofGuard && p.MAC != nil:
		c.Spoof = true
		c.MAC = facts.MAC
	case p.hasDefaultGuards():
		c.AddressRanges = k.ranges
		c.Network = facts.Network
	}

	if c.Spoof || len(c.AddressRanges) > 0 {
		c.Addrs = facts.Addrs
		c.Declared = p.AllowAddresses
	} else if !c.RA {
		return checks.Port{}
	}
	c.Name = p.Name
	return c
}

// guardedInTable returns the part of guarded that the table has.
func (k *Keeper) guardedInTable(p Port) checks.Port {
	c := k.guarded(p)
	switch {
	case k.noTable != nil:
		return checks.Port{}
	case p.unfiltered:
		return c
	case c.Spoof:
		c.RA = k.cfg.RAGuard
		return c
	case c.RA && k.cfg.RAGuard:
		return checks.Port{Name: p.Name, RA: true}
	}
	return checks.Port{}
}

// tableGuards returns the guards that the table needs rules for.
func (k *Keeper) tableGuards() (g nftchecks.Guards) {
	if k.noTable != nil {
		return g
	}

	g.RA = k.cfg.RAGuard
	g.Spoof = k.cfg.SpoofGuard
	if len(k.unfiltered) > 0 {
		g.RA = g.RA || !k.cfg.NoRAGuard
		g.AddressRanges = k.ranges
	}
	return g
}

// openGuards replaces the guards of a previous run.
func (k *Keeper) openGuards() error {
	c := k.cfg
	err := c.Bypassed
	if err == nil {
		err = nftchecks.Unsupported(k.guardTable.Apply(), prereq.PortGuards)
	}

	switch {
	case err == nil:
	case c.SpoofGuard:
		return fmt.Errorf("spoof guard: %w", err)
	case errors.Is(err, errors.ErrUnsupported): // the other guards are defaults, so the host must start without the table
		k.noTable = err
		_ = k.guardTable.Apply() // removes the table; the loop retries
	case !k.tableGuards().IsZero():
		return fmt.Errorf("guard the ports: %w", err)
	}

	for name, p := range k.ports {
		if c.SpoofGuard && p.Unknown && !p.Router && c.Exists(name) {
			c.Log.Warn("spoof guard skips a container with unknown addresses until it is attached again", "port", name)
		}
	}
	return nil
}

func (k *Keeper) describeGuards(b *nft.Batch) {
	guards := k.tableGuards()
	if guards.IsZero() {
		return
	}
	guards.Describe(b)
	for _, p := range k.ports {
		nftchecks.AddPort(b, k.guardedInTable(p))
	}
}

// guardEdits returns the edit of the table for a changed record, if it needs one. The indexes must have the new record.
func (k *Keeper) guardEdits(before, after Port) []nft.Edit {
	first := after.unfiltered && !before.unfiltered && len(k.unfiltered) == 1
	last := before.unfiltered && len(k.unfiltered) == 0
	if first && k.noTable == nil {
		k.noTable = k.checkBridgeTables()
	}
	if first || last {
		return []nft.Edit{{Owner: k.guardTable}}
	}
	if k.tableGuards().IsZero() {
		return nil
	}

	old, next := k.guardedInTable(before), k.guardedInTable(after)
	return []nft.Edit{{Owner: k.guardTable, Fill: func(b *nft.Batch) {
		if !old.Equal(next) {
			nftchecks.DeletePort(b, old)
			nftchecks.AddPort(b, next)
		}
	}}}
}

// needsFallback reports whether a port depends on the table if its checks are not in tc.
func (k *Keeper) needsFallback(p Port) bool {
	c := k.guarded(p)
	return p.hasDefaultGuards() || c.RA
}

// setUnfiltered puts the guards of a port into the table, or takes them out again.
func (k *Keeper) setUnfiltered(port string, unfiltered bool) error {
	before := k.port(port)
	after := before
	after.unfiltered = unfiltered && k.needsFallback(before)
	if after.unfiltered == before.unfiltered {
		return nil
	}

	k.put(after)
	if err := nft.ChangeAll(k.guardEdits(before, after)...); err != nil {
		return fmt.Errorf("guard port %s: %w", port, err)
	}
	return nil
}

// SetAddressRanges replaces [Config.AddressRanges].
func (k *Keeper) SetAddressRanges(ranges []netip.Prefix) {
	k.mu.Lock()
	changed := !slices.Equal(ranges, k.ranges)
	k.ranges = ranges
	if changed && len(k.unfiltered) > 0 {
		_ = k.guardTable.Apply() // the loop retries
	}
	k.mu.Unlock()

	if changed {
		k.cfg.Recheck("")
	}
}

// Unguarded says why some ports have their guards neither in tc nor in nftables, or returns nil.
func (k *Keeper) Unguarded() error {
	k.mu.Lock()
	defer k.mu.Unlock()

	wanted := !k.cfg.NoRAGuard || len(k.ranges) > 0
	if !wanted || k.noTable == nil || len(k.unfiltered) == 0 {
		return nil
	}
	cause := errors.New("tc filters are turned off")
	if !k.cfg.NoBackstop {
		cause = k.hooks.Gaps()
	}
	if cause == nil { // the devices are gone
		return nil
	}
	return fmt.Errorf("containers can use each other's addresses and send router advertisements: %w; %w", cause, k.noTable)
}

// PinnedMAC returns the only source address that the spoof guard accepts from a port, or nil if the port is not guarded.
func (k *Keeper) PinnedMAC(port string) net.HardwareAddr {
	k.mu.Lock()
	defer k.mu.Unlock()

	p := k.port(port)
	if p.restriction().guarded() || k.guarded(p).Spoof {
		return p.MAC
	}
	return nil
}

// GuardDrops returns how many frames the guards have dropped. The kernel's counters end with their devices and rules,
// so a counter that both rises and ends between two calls is missed.
func (k *Keeper) GuardDrops() uint64 {
	k.mu.Lock()
	defer k.mu.Unlock()

	counters := k.hooks.Drops()
	for _, chain := range k.tableGuards().Chains() {
		rules, _ := k.guardTable.Rules(chain) // the table may have been flushed
		for _, rule := range rules {
			for _, e := range rule.Exprs {
				if counter, ok := e.(*expr.Counter); ok {
					counters["chain "+chain] += counter.Packets
				}
			}
		}
	}

	for name, now := range counters {
		if last := k.counters[name]; now >= last {
			now -= last
		}
		k.drops += now
	}
	k.counters = counters
	return k.drops
}
