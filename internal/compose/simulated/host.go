// Package simulated replaces the machine that a station or a node runs on. Packages stationtest and
// nodetest pass a Host in the context of Join, which keeps it out of the public API.
package simulated

import (
	"context"
	"net/netip"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/sleeve"
)

// A Host is a simulated machine.
type Host struct {
	Name      string
	Addr      netip.Addr
	TCP       mesh.Network
	ListenUDP func(netip.AddrPort) (sleeve.Conn, error)

	// Probed, if not nil, is called whenever the host, as a standby, has checked its direct path to an
	// active gateway. It must not block.
	Probed func(gateway peer.Name, direct bool)
}

// ObserveProbe returns a replacement for network.Config.Probe that reports its results to h.Probed.
// If h is nil or has no observer, it returns probe.
func (h *Host) ObserveProbe(probe func(peer.Name) bool) func(peer.Name) bool {
	if h == nil || h.Probed == nil {
		return probe
	}

	return func(gateway peer.Name) bool {
		direct := probe(gateway)
		h.Probed(gateway, direct)
		return direct
	}
}

type key struct{}

// NewContext returns a context that makes Join use h.
func NewContext(ctx context.Context, h *Host) context.Context {
	return context.WithValue(ctx, key{}, h)
}

// FromContext returns the simulated host, or nil for the real machine.
func FromContext(ctx context.Context) *Host {
	h, _ := ctx.Value(key{}).(*Host)
	return h
}
