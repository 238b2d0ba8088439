package mesh

import (
	"iter"
	"net/netip"
)

// RemoteAddrs yields the remote address of every connection in the mesh, as the connection's peer has
// announced it. Unlike [Peer.Addrs], the addresses include the public addresses of peers behind NAT. An
// address is repeated for each of its connections.
//
// [Router.Status] has the same addresses as text. RemoteAddrs copies nothing, so it is cheap enough to call
// after each [PeerEvent].
func (r *Router) RemoteAddrs() iter.Seq[netip.AddrPort] {
	return func(yield func(netip.AddrPort) bool) {
		for _, e := range r.view.Load().graph.Entries() {
			for c := range e.Conns.All() {
				addr := c.Address.AddrPort()
				if !addr.IsValid() { // an address with a zone, for example, is kept as text
					addr, _ = netip.ParseAddrPort(c.Address.String())
				}
				if addr.IsValid() && !yield(addr) {
					return
				}
			}
		}
	}
}
