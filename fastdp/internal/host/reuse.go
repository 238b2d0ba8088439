package host

import (
	"context"
	"net/netip"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

const (
	// maxReused limits the addresses that wait for the next pass. Further addresses are dropped.
	maxReused = 4096
	// A pass may read the whole conntrack table. Pausing for this many times the duration of a pass limits
	// the cost to a tenth of a CPU, however many containers start in the cluster.
	reusePauseFactor = 9
)

// ObserveClaim makes Run delete the conntrack entries of an address that has a new owner on another host.
func (h *Host) ObserveClaim(c vswitch.Claim) {
	// Some MAC addresses are derived from the IP address, so a move to another host counts as well.
	if c.Peer == h.cfg.Peer.Name || c.PreviousMAC == (overlay.MAC{}) || c.PreviousMAC == c.MAC && c.PreviousPeer == c.Peer {
		return
	}
	select {
	case h.reused <- c.Addr:
	default:
	}
}

// forgetReused deletes the conntrack entries of the addresses from ObserveClaim until ctx is done.
func (h *Host) forgetReused(ctx context.Context) {
	for {
		var addrs []netip.Addr
		select {
		case <-ctx.Done():
			return
		case addr := <-h.reused:
			addrs = append(addrs, addr)
		}
		for range len(h.reused) {
			addrs = append(addrs, <-h.reused)
		}
		// The new owner may have connections by now. Conntrack picks them up again, but it could not
		// restore their address translation.
		began := time.Now()
		if err := conntrack.Forget(addrs, true); err != nil {
			h.cfg.Log.Warn("conntrack entries of reused addresses not deleted", "err", err)
		}
		_ = backoff.Sleep(ctx, reusePauseFactor*time.Since(began))
	}
}
