package bridged

import (
	"maps"
	"net/netip"
	"time"

	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/internal/link/paths"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// Path holds the outer addresses of a tunnel, and its UDP port in both directions.
type Path struct {
	Local, Remote netip.Addr
	Port          uint16
}

func pathOf(t *translate.Tunnel) Path { return Path{t.Outer.Src, t.Outer.Dst, t.UDP} }

// Offload is the tunnel through which the kernel exchanges frames with a remote MAC address.
type Offload struct {
	Path
	VNI  translate.VNI // of sent frames; received frames have VNI.Reversed()
	Peer peer.Name     // zero if the offload was adopted and its peer is not known yet
}

// Snapshot describes the frames that the kernel forwards. Its maps must not be changed.
type Snapshot struct {
	Remote    map[overlay.MAC]Offload
	Local     map[overlay.MAC]int // index of the bridge port; 0 if it is not known
	Senders   map[netip.Addr]int  // device index by local address
	Receivers map[uint16]int      // device index by UDP port
}

// plan is the state that the kernel should have.
type plan struct {
	remote  map[overlay.MAC]Offload
	local   map[overlay.MAC]int
	paths   map[Path]bool // from which the kernel accepts packets
	targets map[netip.Addr]target
	echoes  map[overlay.MAC]Offload // the reflectors, by echo address
	// reportUse asks for calls of handler.used. They are needed only while idle tunnels are hardly probed.
	reportUse bool
}

// A target is the owner of a remote IP address, to which the kernel can send ARP requests by itself.
type target struct {
	mac  overlay.MAC
	held bool // the tunnel's link has closed or failed, so the switch cannot deliver the requests
}

// planner derives plans from the decisions of the Forwarder. It has no kernel and no clock, and is
// not safe for concurrent use.
type planner struct {
	t     *translate.Translator
	hold  translate.Hold
	limit int // of entries

	last     plan
	entries  map[overlay.MAC]*entry
	paths    map[Path]time.Time  // when each path was last in use
	ports    map[overlay.MAC]int // the local addresses in the bridge's FDB
	reserved map[overlay.MAC]bool
	learned  time.Time                  // when ports and reserved were read
	claims   map[netip.Addr]overlay.MAC // the IP addresses of the entries
}

// entry is an offload that the Forwarder chooses now, or chose within the hold time.
type entry struct {
	Offload
	active   bool      // it is in the kernel
	used     bool      // its tunnel has carried unicast frames
	absent   bool      // its peer is not in the mesh, or not known yet
	lost     time.Time // since when the Forwarder has not chosen it; zero if it does
	rerouted time.Time // since when the Forwarder has chosen another link or a relay; zero if it does not
	replaced time.Time // when another overlay or a relay last took its frames although the peer had a link
}

// justLeft reports whether frames used the tunnel until a moment ago. Such a tunnel is put back
// into the kernel if either daemon stops, because every alternative path needs both daemons.
func (e *entry) justLeft(now time.Time) bool {
	return now.Sub(e.lost) < translate.SettleTime || now.Sub(e.replaced) < translate.SettleTime
}

func newPlanner(t *translate.Translator, hold time.Duration, limit int) *planner {
	return &planner{
		t: t, hold: translate.Hold{Neighbours: t, Limit: hold}, limit: limit,
		entries: map[overlay.MAC]*entry{}, paths: map[Path]time.Time{}, claims: map[netip.Addr]overlay.MAC{},
	}
}

// adopt takes over the state of a previous run for the hold time.
func (p *planner) adopt(r reading, now time.Time) {
	for mac, o := range r.remote {
		p.entries[mac] = &entry{Offload: o, active: true, absent: true, lost: now}
	}
	for _, path := range r.paths {
		p.paths[path] = now
	}
	reflectors := map[overlay.MAC]translate.Reflector{}
	for mac, o := range r.echoes {
		reflectors[mac] = translate.Reflector{Outer: translate.Outer{Src: o.Local, Dst: o.Remote}, UDP: o.Port, VNI: o.VNI}
	}
	p.t.AdoptReflectors(reflectors)
}

// learnLocal tells the Forwarder about the addresses that the bridge has learned. The switch never
// sees a container that talks only to offloaded addresses. Moves are left to the switch, which
// checks for loops.
func (p *planner) learnLocal(r reading, now time.Time) {
	p.ports, p.reserved, p.learned = r.local, r.reserved, now
	f := p.t.Forwarder
	for mac := range r.local {
		if at, known := f.Station(mac); !known || at == f.Self() {
			f.LearnLocal(now, mac)
		}
	}
}

// portsDue reports whether a sweep should read the FDB entries of the containers' ports. The kernel lists them in
// quadratic time, which we measured as 4 ms for 500 ports and 15 ms for 1,000, so a large bridge is read less
// often. A frame for an address that only the bridge knows still causes a reading at once.
func (p *planner) portsDue(now time.Time) bool {
	const perEntry, always, longest = 20 * time.Millisecond, 256, time.Minute // far less than overlay.MACAge
	return len(p.reserved) <= always || now.Sub(p.learned) >= min(time.Duration(len(p.reserved))*perEntry, longest)
}

// refresh keeps the FDB entry of an offloaded address from expiring while the kernel receives its
// frames. The frames may be older than a move, so they never move an address.
func (p *planner) refresh(mac overlay.MAC, at peer.Name, now time.Time) {
	f := p.t.Forwarder
	_, member := f.Routes().ShortID(at)
	if current, known := f.Station(mac); member && (!known || current == at) {
		f.LearnRemote(now, mac, at)
	}
}

// plan returns the state that the kernel should have now. settling is true if the plan will change
// within translate.SettleTime even if the Forwarder does not.
func (p *planner) plan(now time.Time) (want plan, settling bool) {
	f := p.t.Forwarder
	want = plan{remote: map[overlay.MAC]Offload{}, local: map[overlay.MAC]int{}, paths: map[Path]bool{}}
	want.reportUse = p.t.Rests()
	p.recall(now)
	for _, m := range f.MACs() {
		if m.Peer == f.Self() {
			want.local[m.MAC] = p.ports[m.MAC]
			continue
		}
		p.choose(m.MAC, &want)
	}
	for mac, e := range p.entries {
		if _, chosen := want.remote[mac]; chosen {
			continue
		}
		remembered := p.revise(mac, e, now)
		switch {
		case !remembered:
			delete(p.entries, mac)
		case e.active:
			want.remote[mac], want.paths[e.Path] = e.Offload, true
			settling = settling || now.Sub(e.rerouted) < translate.SettleTime
		default:
			// The tunnel may have been established since the first loop, which revise mistakes for a failed path.
			p.choose(mac, &want)
		}
	}
	for _, t := range p.t.Tunnels.All() {
		want.paths[pathOf(t)] = true
	}
	for path := range want.paths {
		p.paths[path] = now
	}
	maps.DeleteFunc(p.paths, func(path Path, used time.Time) bool {
		return !p.hold.Lasts(translate.Held{Addr: path.Remote, Lost: used}, now)
	})
	for path := range p.paths {
		want.paths[path] = true
	}
	p.addReflectors(&want)
	want.targets = p.targets()
	p.last = want
	return want, settling
}

// choose adds a remote address to a plan if it has a direct offload.
func (p *planner) choose(mac overlay.MAC, want *plan) {
	o, ok := p.direct(mac)
	if !ok || p.reserved[mac] || p.entries[mac] == nil && len(p.entries) >= p.limit {
		return
	}
	f := p.t.Forwarder
	t := p.t.Tunnels.Of(f.Link(o.Peer, f.Self(), o.Peer))
	p.entries[mac] = &entry{Offload: o, active: true, used: t != nil && t.Uses.Load() > 0}
	want.remote[mac], want.paths[o.Path] = o, true
}

// addReflectors adds the entries of the reflectors to a plan, and accepts their paths.
func (p *planner) addReflectors(want *plan) {
	want.echoes = map[overlay.MAC]Offload{}
	for mac, r := range p.t.Reflectors.All() {
		if path := (Path{r.Outer.Src, r.Outer.Dst, r.UDP}); !p.t.Evicted(0, path.Remote) {
			want.echoes[mac], want.paths[path] = Offload{Path: path, VNI: r.VNI}, true
		}
	}
}

// planLocal is a cheaper plan for the case that only the decisions for some addresses have changed. It
// updates p.last.local, and returns the addresses that it has added or removed. If one of the addresses is
// or was remote, it changes nothing and returns false.
func (p *planner) planLocal(macs []overlay.MAC) (changed []overlay.MAC, ok bool) {
	f, present := p.t.Forwarder, map[overlay.MAC]bool{}
	for _, mac := range macs {
		at, known := f.Station(mac)
		if known && at != f.Self() || p.entries[mac] != nil {
			return nil, false
		}
		present[mac] = known
	}
	p.last.local = maps.Clone(p.last.local) // snapshots share the map
	for mac, is := range present {
		if _, was := p.last.local[mac]; was == is {
			continue
		}
		changed = append(changed, mac)
		if is {
			p.last.local[mac] = p.ports[mac]
		} else {
			delete(p.last.local, mac)
		}
	}
	return changed, true
}

// targets returns the IP addresses of the entries. The Forwarder forgets the addresses of a peer that has
// left, so the planner remembers them for as long as it holds the peer's tunnel.
func (p *planner) targets() map[netip.Addr]target {
	for _, c := range p.t.Forwarder.Claims() {
		if _, known := p.claims[c.Addr]; known || p.entries[c.MAC] != nil && len(p.claims) < maxTargets {
			p.claims[c.Addr] = c.MAC
		}
	}
	targets := make(map[netip.Addr]target, len(p.claims))
	for addr, mac := range p.claims {
		if e := p.entries[mac]; e != nil {
			// The link to a frozen daemon stays open and chosen, but that daemon delivers no flooded request.
			targets[addr] = target{mac: mac, held: !e.lost.IsZero() || !p.t.Forwarder.Reachable(e.Peer)}
		} else {
			delete(p.claims, addr)
		}
	}
	return targets
}

// recall tells the Forwarder about the addresses of peers that have returned to the mesh, including the peers
// of adopted entries. Their frames stay in the kernel, so the switch would not learn them.
func (p *planner) recall(now time.Time) {
	f := p.t.Forwarder
	routes := f.Routes()
	for mac, e := range p.entries {
		if e.Peer == 0 {
			if name, ok := routes.Named(e.VNI.Dst()); ok && name != f.Self() {
				e.Peer = name
			}
		}

		_, member := routes.ShortID(e.Peer)
		if e.absent && member {
			p.refresh(mac, e.Peer, now)
		}
		e.absent = !member
	}
}

// direct returns the offload for an address if the Forwarder sends its frames straight to its peer,
// through a tunnel that has been established.
func (p *planner) direct(mac overlay.MAC) (Offload, bool) {
	d := p.t.Forwarder.Outbound(mac)
	if d.Hop == 0 || d.Hop != d.Dst {
		return Offload{}, false
	}
	t := p.t.Tunnels.Of(p.t.Forwarder.Link(d.Hop, d.Source, d.Dst))
	vni, ok := p.t.VNI(d.Source, d.Dst)
	if t == nil || !ok || !t.Established.Load() {
		return Offload{}, false
	}
	return Offload{Path: pathOf(t), VNI: vni, Peer: d.Dst}, true
}

// revise decides whether an entry that the Forwarder no longer chooses stays in the kernel, because
// the kernel of a stopped daemon keeps forwarding. It returns false if the entry is to be forgotten.
func (p *planner) revise(mac overlay.MAC, e *entry, now time.Time) bool {
	f := p.t.Forwarder
	if e.lost.IsZero() {
		e.lost = now
	}
	held := translate.Held{Hop: e.Peer, Addr: e.Remote, Lost: e.lost}
	if p.moved(mac, e) || !p.hold.Lasts(held, now) || p.renumbered(e) {
		return false
	}
	hop := f.Outbound(mac).Hop
	if hop == 0 || (hop != e.Peer && !f.Reachable(e.Peer)) {
		// No other route to the peer works. A relay that claimed a route a moment ago was out of date.
		e.active, e.rerouted = e.active || e.justLeft(now), time.Time{}
		return true
	}

	// A session is no better than a relay at showing that the tunnel has been replaced.
	interim := p.t.AwaitsConnection(e.Peer)
	alt := translate.ViaRelay
	if hop == e.Peer && !interim {
		alt = translate.OtherLink
	}
	if e.rerouted.IsZero() {
		e.rerouted = now
		if e.used && p.t.Sparse() {
			f.NoteSent(mac, 1) // in a sparse mesh, a session replaces the tunnel of a connection that has closed
		}
	}

	// An FDB entry has only one destination, so a held tunnel replaces the alternative. If an open link
	// shows that the path has failed, and not the daemon, the alternative takes over at once.
	sends := p.hold.Sends(held, alt, e.rerouted, now)
	frozen := sends && p.t.Frozen(e.Peer)
	link := f.Link(e.Peer, f.Self(), e.Peer)
	switch {
	case link != nil && !interim:
		keep := frozen || (p.expectsTunnel(e, link) && (sends || hop == e.Peer))
		if e.active && !keep {
			e.active = false
			e.replaced = now
		}
	case f.Path(e.Peer).Reason == string(paths.Unanswered):
		e.active = e.active && frozen // the open link belongs to a session
	default:
		e.active = e.active && sends
	}
	return true
}

// final returns the plan to leave in the kernel at exit. Relays and other overlays need the daemon,
// so final restores the tunnels that they replaced only moments ago. Evicted peers are left out,
// because the next run would adopt their tunnels.
func (p *planner) final(now time.Time) plan {
	if p.last.remote == nil {
		return p.last // the kernel still has the state of the previous run
	}
	want := plan{remote: maps.Clone(p.last.remote), local: p.last.local, targets: p.last.targets, paths: maps.Clone(p.last.paths)}
	for mac, e := range p.entries {
		if e.justLeft(now) && !p.reserved[mac] {
			want.remote[mac], want.paths[e.Path] = e.Offload, true
		}
	}
	maps.DeleteFunc(want.remote, func(_ overlay.MAC, o Offload) bool { return p.t.Evicted(o.Peer, o.Remote) })
	maps.DeleteFunc(want.paths, func(path Path, _ bool) bool { return p.t.Evicted(0, path.Remote) })
	p.addReflectors(&want)
	return want
}

// expectsTunnel reports whether the connection to an entry's peer has the entry's tunnel or is setting it
// up again, and has not seen it fail. link is the link in use.
func (p *planner) expectsTunnel(e *entry, link overlay.Link) bool {
	t := p.t.Tunnels.Of(link)
	if t == nil {
		inbound := translate.Outer{Src: e.Remote, Dst: e.Local}
		return p.t.SetsUpTunnel(e.Peer) && len(p.t.Tunnels.Arriving(inbound, e.Port)) > 0
	}
	if pathOf(t) != e.Path || p.t.Unresponsive(t) {
		return false
	}

	// The routes lead around a tunnel that works while they wait for the topology of a new connection,
	// and just before the link of an ended connection closes.
	bypassed := p.t.Forwarder.Path(e.Peer).Reason == string(paths.Pending)
	return bypassed || !t.Established.Load()
}

// moved reports whether an entry's address is at another peer now. An adopted entry has only the short ID
// of its peer, which the routes may learn after the link works. Until then, the address counts as not moved.
func (p *planner) moved(mac overlay.MAC, e *entry) bool {
	f := p.t.Forwarder
	at, known := f.Station(mac)
	switch {
	case !known:
		return false
	case e.Peer != 0 || at == f.Self():
		return at != e.Peer
	}
	return p.t.Misdirected(translate.Action{VNI: e.VNI, Dst: at})
}

// renumbered reports whether one of the two peers has a different short ID now.
func (p *planner) renumbered(e *entry) bool {
	own, known := p.t.OwnID()
	return e.Peer != 0 && (known && own != e.VNI.Src() || p.t.Misdirected(translate.Action{VNI: e.VNI, Dst: e.Peer}))
}
