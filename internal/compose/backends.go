package compose

import (
	"net/netip"

	"github.com/overweave/overweave/mesh/peer"
)

// setBackends implements network.Config.OnBackends.
func (e *Engines) setBackends(hosts map[netip.Addr]peer.Name) {
	e.backends.Store(&hosts)
	if e.Distances != nil {
		e.Distances.SetBackends(hosts)
	}
}

// Backends returns the peer of each backend of a service. The map must not be modified.
func (e *Engines) Backends() map[netip.Addr]peer.Name {
	if hosts := e.backends.Load(); hosts != nil {
		return *hosts
	}
	return nil
}
