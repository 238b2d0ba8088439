package session

import (
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch/internal/table"
)

// TunnelOverlay is the kernel overlay that a session uses in a sparse mesh.
const TunnelOverlay = "fastdp2"

// dormantHeartbeat is the probe interval of an idle session that has a kernel tunnel. A host may have
// such a session with every peer, so they have to cost next to nothing.
const dormantHeartbeat = time.Hour

// The session of a leaf searches for a direct path for leafSearch in every leafSearchPeriod. Behind a
// symmetric NAT, a search can cost 200 kB.
const (
	leafSearch       = 45 * time.Second
	leafSearchPeriod = 30 * time.Minute
)

// A tunnel is the kernel link of a session. It takes precedence over the link in user space.
type tunnel struct {
	*table.Link                  // nil if the session has no tunnel
	local, remote netip.AddrPort // as in the hellos
	confirmed     bool           // belongs to serve

	established, onHold atomic.Bool
}

// tunnelAddr returns this host's address for a tunnel, or the zero value. It is the address of the
// connection to the first relay, so that tunnels stay on the network that the mesh uses.
func (s *session) tunnelAddr(tables *table.Snapshot) (addr netip.AddrPort) {
	if p := tables.Table(s.remote).Routed; p != nil && tables.Connection(p.Via) != nil && tables.Sparse() && s.cfg.TunnelPort != 0 {
		addr = netip.AddrPortFrom(tables.Connection(p.Via).Local, s.cfg.TunnelPort)
	}
	return addr
}

// tunnelIsOutdated reports whether a new handshake may yield a working tunnel: this host has moved, or
// had only just joined the mesh.
func (l *link) tunnelIsOutdated(tables *table.Snapshot) bool {
	if l.streamErr != nil {
		return false // the succession replaces the link, without an outage
	}

	addr := l.session.tunnelAddr(tables)
	return addr.IsValid() && addr != l.tunnel.local && !l.entry.Tunnel.State.Works()
}

// prepareTunnel creates the tunnel between the addresses in the hellos. p describes the session's link.
func (l *link) prepareTunnel(p Params) {
	t, s := &l.tunnel, l.session
	p.Overlay, p.Local, p.SendControl = TunnelOverlay, t.local, l.stream.SendTunnel
	p.Report = func(e overlay.Event) {
		if e.Kind == overlay.Established {
			t.established.Store(true)
		} else {
			t.onHold.Store(e.Kind != overlay.Healthy)
		}
		s.signal()
	}
	var err error
	if t.Link, err = s.cfg.Prepare(p); err != nil {
		s.cfg.Log.Debug("session has no kernel tunnel", "peer", s.remote, "err", err)
	}
}

func (t *tunnel) control(tag byte, payload []byte) {
	if t.Link != nil {
		t.Control(tag, payload)
	}
}

// tunnelPath starts the tunnel when that is safe, and returns its entry for the peer's table.
//
// A peer behind NAT announces a private address, which may belong to another host on this side of the
// NAT. Keys for that address would break the tunnel to the other host. The tunnel therefore starts only
// after the peer has answered a probe of the session's link there.
func (l *link) tunnelPath() table.Path {
	t := &l.tunnel
	if t.Link != nil && !t.confirmed && l.companion != nil && l.companion.Reaches(t.remote) {
		t.confirmed = true
		t.Confirm()
	}
	switch {
	case !t.established.Load():
		return table.Path{}
	case !t.onHold.Load():
		return table.Path{Overlay: TunnelOverlay, State: paths.Up, Handle: t.Link}
	case l.entry.Tunnel.State == paths.Up:
		// The other link usually shares the path that has just failed, so it has to answer a new probe.
		l.doubted = l.lastEvent.Load()
		l.Probe()
	}
	return table.Path{Overlay: TunnelOverlay, State: paths.Down, Handle: t.Link}
}

// idleInterval implements overlay.Params.IdleInterval for both links.
func (l *link) idleInterval(busy bool) time.Duration {
	if busy {
		l.session.touch()

		tables := l.session.cfg.Tables.Load()
		tables.NoteUse(l.session.remote, tables.Table(l.session.remote))
	}

	if busy && !l.metered {
		return 0 // as pace is about to decide
	}
	return time.Duration(l.interval.Load())
}

// pace slows the probes of an idle session down, and resumes them with its first frame. It reports
// whether the session is dormant: it then needs no timer, and lasts until the peer leaves.
func (l *link) pace() (dormant bool) {
	var interval time.Duration
	switch {
	case l.metered && (l.entry.Direct || l.indirect%leafSearchPeriod >= leafSearch):
		interval = table.LeafHeartbeat
	case !l.onDemand || l.idle < table.AwakeTime || l.session.used.Load() || l.streamErr != nil || l.failure.lost:
		interval = 0 // the link's own pace
	case l.entry.Tunnel.State == paths.Up && !l.metered:
		interval = dormantHeartbeat
	default:
		interval = table.IdleHeartbeat
	}
	if time.Duration(l.interval.Swap(int64(interval))) > interval {
		l.tunnel.Probe()
		l.Probe()
	}
	return interval == dormantHeartbeat
}
