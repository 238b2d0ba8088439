package gate

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
	"github.com/overweave/overweave/fastdp/internal/host/gate/nftchecks"
	"github.com/overweave/overweave/fastdp/internal/host/gate/routing"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/prereq"
	"github.com/overweave/overweave/internal/kernel/tchook"
)

// This file keeps the bridge table for the isolation of named networks.

// openIsolation replaces the isolation rules of a previous run.
func (k *Keeper) openIsolation() error {
	c := k.cfg
	switch {
	case !c.Networks.IsValid():
		k.Unisolated = fmt.Errorf("hostnet.Config.Networks is not set: %w", errors.ErrUnsupported)
	case c.Bypassed != nil:
		k.Unisolated = c.Bypassed
	default:
		k.isolated = c.Networks
		k.checkReceived = nftchecks.ChecksReceived(c.Bridge)
		k.Unisolated = nftchecks.Unsupported(k.isolationTable.Apply(), prereq.Networks)
	}
	if k.Unisolated == nil {
		return nil
	}
	for name, p := range k.ports {
		if c.Networks.IsValid() && p.Network.IsValid() && c.Exists(name) {
			return fmt.Errorf("isolate the attached members of named networks: %w", k.Unisolated)
		}
		p.Network = netip.Prefix{}
		k.put(p)
	}
	// Most hosts have no members, so missing support must not keep them from starting.
	k.isolated = netip.Prefix{}
	_ = k.isolationTable.Apply() // removes the table; the loop retries
	return nil
}

func (k *Keeper) describeIsolation(b *nft.Batch) {
	if !k.isolated.IsValid() {
		return
	}

	ports := func(yield func(checks.Port) bool) {
		for _, p := range k.ports {
			if p.Network.IsValid() && !yield(p.facts()) {
				return
			}
		}
	}
	nftchecks.Isolation(b, k.isolated, ports, k.checkReceived)
}

// isolationEdits is like guardEdits for the isolation. The indexes must have the new record.
func (k *Keeper) isolationEdits(before, after Port) []nft.Edit {
	if !k.isolated.IsValid() {
		return nil
	}
	old, next := before.facts(), after.facts()
	moved := old.Network != next.Network
	return []nft.Edit{{Owner: k.isolationTable, Fill: func(b *nft.Batch) {
		if !moved && old.IsHost == next.IsHost && (!next.IsHost || bytes.Equal(old.MAC, next.MAC)) {
			return
		}
		nftchecks.DeleteMember(b, old)
		if old.Network.IsValid() && k.members[old.Network] == 0 {
			nftchecks.DeleteNetwork(b, old.Network)
		}
		if moved && k.members[next.Network] == 1 {
			nftchecks.AddNetwork(b, next.Network)
		}
		nftchecks.AddMember(b, next)
	}}}
}

// lingerTime is how long the ports keep the isolation's tc filters after the cluster's last network has ended.
// A Compose project or a CI job often creates the next network soon, and every host would then replace the filters
// of all its ports again. That takes about a millisecond for each port, which is negligible once in this time.
const lingerTime = 10 * time.Minute

// SetNetworksExist says whether the cluster may have named networks. While it has none, the ports of the default
// network need no tc filters for the isolation, so most hosts never get those filters.
//
// A first network has only the devices rechecked that lack the filters. After the last network, a device that has
// the filters loses them in the first call of Filter after lingerTime.
func (k *Keeper) SetNetworksExist(exist bool) {
	for _, name := range k.setNetworksExist(exist) {
		k.cfg.Recheck(name)
	}
}

// setNetworksExist returns the arguments for Config.Recheck.
func (k *Keeper) setNetworksExist(exist bool) (outdated []string) {
	k.mu.Lock()
	defer k.mu.Unlock()

	changed := exist != k.networksExist
	wasKnown := k.networksKnown
	k.networksExist = exist
	k.networksKnown = true

	if !exist && k.checkReceived {
		k.checkReceived = false
		_ = k.isolationTable.Apply() // the loop retries
	}

	switch {
	case !changed || !k.isolated.IsValid() || k.cfg.NoBackstop:
		return nil
	case !wasKnown: // the filters were only a precaution, so they do not linger
		return []string{""}
	case !exist:
		k.lingerUntil = time.Now().Add(lingerTime)
	}

	// After the last network, these are the devices that cannot have the filters, and that Gaps must stop listing.
	return k.hooks.Unisolated()
}

// lingers reports whether a device has the isolation's tc filters although the cluster has no network. c has the
// device's other checks.
func (k *Keeper) lingers(p Port, index int, c checks.Port) bool {
	if !time.Now().Before(k.lingerUntil) {
		return false
	}
	if k.hooks.Has(index) {
		return k.hooks.IsIsolated(index)
	}

	// A new device gets the filters at once, which is cheaper than replacing its checks for the next network. It
	// must not pay for that with a clsact qdisc or a tcx program that it would otherwise lack.
	return c.IsGuarded() && placeChecks(p, c) == tchook.Anywhere
}

// RemoveIsolation removes the isolation of named networks, which must have no members. The loop must have stopped.
func (k *Keeper) RemoveIsolation() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !k.isolated.IsValid() {
		return nil
	}
	k.isolated = netip.Prefix{}
	return errors.Join(k.isolationTable.Apply(), k.refilter(), routing.Remove(k.cfg.Bridge))
}
