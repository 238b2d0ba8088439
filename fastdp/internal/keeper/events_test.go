package keeper_test

import (
	"net/netip"
	"time"

	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

// This file has the events of which the scenarios consist.

type event = func(*host)

// all combines events that happen at the same moment.
func all(events ...event) event {
	return func(h *host) {
		for _, e := range events {
			e(h)
		}
	}
}

func wait(d time.Duration) event { return func(*host) { time.Sleep(d) } }

// The connections.

func (h *host) connectRelay() {
	h.c = h.newConnection(nameC, testbed.AddrB.Next().Next(), "sleeve2")
	h.c.sleeve(overlay.Event{Kind: overlay.Established})
	h.route(nameC, nameC)
}

// connectAt connects B. No link has answered yet.
func connectAt(at netip.Addr, offer string) event {
	return func(h *host) {
		h.b = h.newConnection(nameB, at, offer)
		h.route(nameB, nameB)
	}
}

func (h *host) connect()    { connectAt(testbed.AddrB, "fastdp2 sleeve2")(h) }
func (h *host) disconnect() { h.b.bundle.Close() }

// The links.

func (h *host) establish() {
	h.b.tunnel.Established.Store(true)
	h.b.kernel(overlay.Event{Kind: overlay.Established})
	h.backend.Keeper().LinkChanged()
	h.backend.Changed(vswitch.Change{})
}

func (h *host) sleeveWorks() {
	h.b.sleeve(overlay.Event{Kind: overlay.Established})
	h.b.sleeve(overlay.Event{Kind: overlay.Healthy})
}

func (h *host) sleeveFails() { h.b.sleeve(overlay.Event{Kind: overlay.OnHold}) }
func (h *host) tunnelFails() { h.b.kernel(overlay.Event{Kind: overlay.OnHold}) }
func (h *host) relayFails()  { h.c.sleeve(overlay.Event{Kind: overlay.OnHold}) }

// fallSilent is the first sign of a frozen daemon, and of a failed path.
func (h *host) fallSilent() {
	h.b.tunnel.Silent.Store(true)
	h.backend.Keeper().LinkChanged()
	h.pause()
}

// The routes.

func (h *host) viaRelay() { h.route(nameB, nameC) }

// leave takes B out of the mesh.
func (h *host) leave() {
	delete(h.routes.Hops, nameB)
	delete(h.routes.IDs, nameB)
	h.publishRoutes()
	h.forwarder.ForgetPeer(nameB)
}

func (h *host) becomeSparse() {
	h.routes.sparse = true
	h.publishRoutes()
}

func renumber(name peer.Name) event {
	return func(h *host) {
		h.routes.IDs[name] = 99
		h.publishRoutes()
	}
}

func (h *host) evict() { h.forwarder.SetEvicted(map[peer.Name]netip.Addr{nameB: testbed.AddrB}) }

// evictByName is the eviction of a peer that has not been a neighbour in this run.
func (h *host) evictByName() { h.forwarder.SetEvicted(map[peer.Name]netip.Addr{nameB: {}}) }

// The daemons and their hosts.

func (h *host) downgrade() {
	h.blind = true
	h.reflects.Store(false)
}

func (h *host) announceStop() { h.forwarder.Expect(nameB) }
func (h *host) cutPower()     { h.reflects.Store(false) }
func (h *host) listHost()     { h.exists.Store(true) }
func (h *host) unlistHost()   { h.exists.Store(false) }

func (h *host) restart() {
	h.stop()
	h.start()
}

func seenAt(name peer.Name) event {
	return func(h *host) { h.forwarder.LearnRemote(time.Now(), testbed.AtB, name) }
}

func (h *host) seenHere() { h.forwarder.LearnLocal(time.Now().Add(time.Minute), testbed.AtB) }
