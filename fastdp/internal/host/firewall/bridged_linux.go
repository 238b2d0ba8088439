package firewall

import (
	"errors"

	"github.com/overweave/overweave/fastdp/internal/host/ruleset"
	"github.com/overweave/overweave/internal/kernel/nft"
)

// bridgedGuard is the part of the tunnel guard that keeps bridges from forwarding decrypted packets. Every frame
// on every bridge pays for its hook, so the table exists only on a host with a bridged uplink. It is not among
// the tableKinds, because a kernel that refuses it must still get all other rules.
type bridgedGuard struct {
	table  *nft.Owner
	needed bool // an uplink is a port of a bridge
	warned bool // the kernel's refusal has been logged
}

// bridgedTable returns the name of the bridgedGuard's table. The eBPF shortcut ignores tables with this prefix, so
// the table cannot turn the shortcut off. The middle part is longer than a device name,
// so the name differs from the access table of any bridge.
func bridgedTable(bridge string) string { return ruleset.AccessTables + "decrypted-packets-" + bridge }

// SetBridgedUplink says whether tunnel packets can arrive on a port of a Linux bridge. Like GuardTunnels, it
// changes the rules at once, but not before the first Check.
func (k *Keeper) SetBridgedUplink(bridged bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if bridged == k.bridged.needed {
		return
	}

	k.bridged.needed = bridged
	if !k.inspected.IsZero() {
		k.applyBridged()
	}
}

func (k *Keeper) describeBridged(b *nft.Batch) {
	if k.bridged.needed && !k.rules.Tunnels.Empty() {
		k.rules.Tunnels.AddBridged(b)
	}
}

// applyBridged writes or removes the table. The table's task retries, and reports all errors except for a lack
// of support. The caller holds mu.
func (k *Keeper) applyBridged() {
	err := k.bridged.table.Apply()
	if errors.Is(err, errors.ErrUnsupported) && !k.bridged.warned {
		k.bridged.warned = true
		k.log.Warn("ESP offload is unsafe on the bridged uplink without nft_meta_bridge", "err", err)
	}
}
