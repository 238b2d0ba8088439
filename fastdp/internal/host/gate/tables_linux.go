package gate

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"

	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
	"github.com/overweave/overweave/fastdp/internal/host/gate/nftchecks"
	"github.com/overweave/overweave/fastdp/internal/host/gate/routing"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/prereq"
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
			if !yield(p.facts()) {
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

// SetNetworksExist says whether the cluster may have named networks. While it has none, the ports of the default
// network need no tc filters for the isolation, so most hosts never get those filters.
func (k *Keeper) SetNetworksExist(exist bool) {
	k.mu.Lock()
	changed := exist != k.networksExist
	k.networksExist = exist
	if !exist && k.checkReceived {
		k.checkReceived = false
		_ = k.isolationTable.Apply() // the loop retries
	}
	k.mu.Unlock()
	if changed {
		k.cfg.Recheck("")
	}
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
