package host

import (
	"log/slog"
	"net/netip"

	"github.com/overweave/overweave/internal/host/wiring"
)

// RaiseNeighbourLimits raises the limits of the kernel's neighbour (ARP or ND) table to suit the size of
// the overlay's range. All network namespaces share this table, which holds 1,024 entries by
// default. When it is full, connections between containers fail at random.
func RaiseNeighbourLimits(overlay netip.Prefix, log *slog.Logger) {
	wiring.RaiseNeighbourLimits(overlay, log)
}
