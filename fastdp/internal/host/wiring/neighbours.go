package wiring

import (
	"log/slog"
	"net/netip"

	"github.com/overweave/overweave/internal/kernel/device"
)

// RaiseNeighbourLimits raises the limits of the kernel's neighbour (ARP or ND) table to suit the size of
// the overlay's range. All network namespaces share this table, which holds 1,024 entries by
// default. When it is full, connections between containers fail at random.
func RaiseNeighbourLimits(overlay netip.Prefix, log *slog.Logger) {
	if !overlay.IsValid() {
		return
	}
	ensure := device.EnsureNeighbours6
	if overlay.Addr().Is4() {
		ensure = func() ([]string, error) {
			return device.EnsureNeighbours(1 << (overlay.Addr().BitLen() - overlay.Bits()))
		}
	}
	changed, err := ensure()
	if len(changed) > 0 {
		log.Info("neighbour table limits raised", "changed", changed)
	}
	if err != nil {
		log.Warn("neighbour table may be too small for the range", "err", err)
	}
}
