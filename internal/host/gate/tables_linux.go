package gate

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/overweave/overweave/internal/host/gate/checks"
	"github.com/overweave/overweave/internal/host/gate/nftchecks"
	"github.com/overweave/overweave/internal/host/gate/routing"
	"github.com/overweave/overweave/internal/host/nft"
	"github.com/overweave/overweave/internal/host/prereq"
)

// This file keeps the two bridge tables for the stateless checks that the host's configuration asks for: the guards,
// and the isolation of named networks.

// openGuards replaces the guards of a previous run.
func (k *Keeper) openGuards() error {
	c := k.cfg
	var err error
	if c.RAGuard || c.SpoofGuard {
		err = c.Bypassed
		if err == nil {
			k.guards = nftchecks.Guards{RA: c.RAGuard, Spoof: c.SpoofGuard}
			err = nftchecks.Unsupported(k.guardTable.Apply(), prereq.PortGuards)
		}
	}
	switch {
	case err != nil && c.SpoofGuard:
		return fmt.Errorf("spoof guard: %w", err)
	case err != nil && !errors.Is(err, errors.ErrUnsupported):
		return fmt.Errorf("router advertisement guard: %w", err)
	case err != nil: // this guard may be on by default, so it must not keep the host from starting
		k.guards = nftchecks.Guards{}
		k.Unguarded = fmt.Errorf("containers can send router advertisements: %w", err)
		c.Log.Warn("router advertisements are not filtered", "err", err)
	}
	if k.guards == (nftchecks.Guards{}) {
		_ = k.guardTable.Apply() // removes the table; the loop retries
	}
	for name, p := range k.ports {
		if c.SpoofGuard && p.Unknown && !p.Router && c.Exists(name) {
			c.Log.Warn("spoof guard skips a container with unknown addresses until it is attached again", "port", name)
		}
	}
	return nil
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

// guarded returns a port with the guards that are on for the whole host, or the zero Port if none of them applies.
func (k *Keeper) guarded(p Port) checks.Port {
	switch {
	case !p.Attached, p.Router:
	case k.guards.Spoof && !p.Unknown && p.MAC != nil:
		c := p.facts()
		return checks.Port{Name: c.Name, MAC: c.MAC, Addrs: c.Addrs, RA: k.guards.RA, Spoof: true}
	case k.guards.RA:
		return checks.Port{Name: p.Name, RA: true}
	}
	return checks.Port{}
}

func (k *Keeper) describeGuards(b *nft.Batch) {
	if k.guards == (nftchecks.Guards{}) {
		return
	}
	k.guards.Describe(b)
	for _, p := range k.ports {
		nftchecks.AddPort(b, k.guarded(p))
	}
}

// guardEdits returns the edit of the guards for a changed record, if it needs one.
func (k *Keeper) guardEdits(before, after Port) []nft.Edit {
	old, next := k.guarded(before), k.guarded(after)
	if k.guards == (nftchecks.Guards{}) {
		return nil
	}
	return []nft.Edit{{Owner: k.guardTable, Fill: func(b *nft.Batch) {
		if !old.Equal(next) {
			nftchecks.DeletePort(b, old)
			nftchecks.AddPort(b, next)
		}
	}}}
}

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
