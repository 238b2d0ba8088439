package hostaddr

import (
	"context"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/node/backup"
	"github.com/overweave/overweave/fastdp/node/overlayip"
)

// Declared returns the addresses that clients have added, for a backup.
func (e *Set) Declared() (list []backup.Exposure) {
	e.mu.Lock()
	defer e.mu.Unlock()

	for _, x := range e.list {
		if !x.Flag {
			list = append(list, backup.Exposure{Address: x.Address, NoMasquerade: x.Routed})
		}
	}
	return list
}

// IsAutomatic reports whether an address was allocated for Config.Expose.
func (e *Set) IsAutomatic(addr netip.Prefix) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.ContainsFunc(e.list, func(x exposure) bool { return x.Flag && x.Address == addr })
}

// Move replaces an address of the host with an address that the caller has claimed for the host.
func (k *Keeper) Move(ctx context.Context, from, to netip.Prefix) error {
	if err := k.Set.replace(from, to); err != nil {
		return err
	}
	k.moveNames(from, to)
	return k.Pools.Free(ctx, overlayip.HostID, from.Addr())
}
