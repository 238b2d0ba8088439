package keeper

import (
	"cmp"
	"net/netip"
	"time"

	"github.com/overweave/overweave/fastdp/internal/echo"
	"github.com/overweave/overweave/fastdp/internal/retain"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// mesh implements [retain.Mesh] with one version of the routes.
type mesh struct {
	overlay.Routes
	translator *translate.Translator
	relays     bool
}

func (k *Keeper) mesh() mesh {
	return mesh{Routes: k.translator.Forwarder.Routes(), translator: k.translator, relays: k.backend.Relays()}
}

func (m mesh) Sparse() bool { return m.translator.Sparse() }

func (m mesh) Evicted() map[peer.Name]netip.Addr { return m.translator.Forwarder.Evicted() }

func (m mesh) Route(name peer.Name) retain.Route {
	route, _ := m.routeVia(name)
	return route
}

// routeVia returns the best path to a peer, and its first relay or zero.
func (m mesh) routeVia(name peer.Name) (retain.Route, peer.Name) {
	f := m.translator.Forwarder
	best := f.Hooks().Retained.Route(name)
	route := retain.Route{Works: best.Works, Direct: best.Via == 0, SetsUpTunnel: best.SetsUpTunnel}

	tunnel := m.translator.Tunnels.Of(f.Link(cmp.Or(best.Via, name), f.Self(), name))
	if id, known := m.ShortID(name); known && tunnel != nil {
		route.Tunnel = retain.Key{Endpoints: tunnel.Endpoints(), To: id}
	}
	return route, best.Via
}

func (m mesh) Links() []retain.Link {
	links := m.toNeighbours()
	if !m.relays {
		return links
	}

	for _, name := range m.Peers() {
		route, via := m.routeVia(name)
		id, known := m.ShortID(name)

		switch {
		case !known:
		case route.Tunnel == retain.Key{}: // the kernel may still accept or relay the peer's frames
			links = append(links, retain.Link{Tunnel: retain.Tunnel{Key: retain.Key{To: id}, Peer: name}, ReceiveOnly: true})
		case via != 0:
			links = append(links, retain.Link{Tunnel: retain.Tunnel{Key: route.Tunnel, Peer: name, Via: via}})
		}
	}
	return links
}

// toNeighbours returns the tunnels of the established links.
func (m mesh) toNeighbours() (links []retain.Link) {
	own, known := m.ShortID(m.translator.Forwarder.Self())
	if !known {
		return nil
	}

	owners := m.echoOwners()
	for _, t := range m.translator.Tunnels.All() {
		id, known := m.ShortID(t.Remote)
		if !known || !t.Established.Load() {
			continue
		}

		l := retain.Link{RTT: time.Duration(t.RTT.Load()), Silent: t.Silent.Load(), ReceiveOnly: t.ReceiveOnly.Load()}
		l.Tunnel = retain.Tunnel{Key: retain.Key{Endpoints: t.Endpoints(), To: id}, Peer: t.Remote, From: own}

		mac := echo.MAC(t.Remote)
		l.MayEcho = t.MayEcho && !l.ReceiveOnly && owners[mac] == t.Remote
		if l.MayEcho && t.Echoes.Load() {
			l.Echo = mac
		}
		links = append(links, l)
	}
	return links
}

// echoOwners returns the peer that may use each echo address. If two peers have the same address, this peer or
// else the lower name gets it. The other peer is treated like a peer that does not support echo frames.
func (m mesh) echoOwners() map[overlay.MAC]peer.Name {
	owners := map[overlay.MAC]peer.Name{}
	for _, t := range m.translator.Tunnels.All() {
		mac := echo.MAC(t.Remote)
		if other, taken := owners[mac]; !taken || t.Remote < other {
			owners[mac] = t.Remote
		}
	}

	self := m.translator.Forwarder.Self()
	owners[echo.MAC(self)] = self
	return owners
}
