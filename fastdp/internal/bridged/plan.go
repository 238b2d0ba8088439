package bridged

import (
	"maps"
	"net/netip"
	"time"

	"github.com/overweave/overweave/fastdp/internal/retain"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/internal/link/retained"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// Path holds the outer addresses of a tunnel, and its UDP port in both directions.
type Path = retain.Endpoints

// Offload is the tunnel through which the kernel exchanges frames with a remote MAC address.
type Offload struct {
	Path
	VNI  translate.VNI // of sent frames; received frames have VNI.Reversed()
	Peer peer.Name     // zero if the offload was adopted and its peer is not known yet
}

func (o Offload) key() retain.Key { return retain.Key{Endpoints: o.Path, To: o.VNI.Dst()} }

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
	// reportUse asks for calls of handler.used. See Driver.markUnreported.
	reportUse bool
}

func (p *plan) add(mac overlay.MAC, o Offload) {
	p.remote[mac] = o
	p.paths[o.Path] = true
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
	limit int // of entries

	last     plan
	entries  map[overlay.MAC]*entry
	ports    map[overlay.MAC]int // the local addresses in the bridge's FDB
	reserved map[overlay.MAC]bool
	learned  time.Time                  // when ports and reserved were read
	claims   map[netip.Addr]overlay.MAC // the IP addresses of the entries
}

// entry is an offload that the Forwarder chooses, or whose tunnel is retained.
type entry struct {
	Offload
	chosen bool // its tunnel is the best path
	active bool // it is in the kernel
	used   bool // its tunnel has carried unicast frames
}

func newPlanner(t *translate.Translator, limit int) *planner {
	return &planner{t: t, limit: limit, entries: map[overlay.MAC]*entry{}, claims: map[netip.Addr]overlay.MAC{}}
}

// adopt takes over the offloads of a previous run.
func (p *planner) adopt(r reading) {
	for mac, o := range r.remote {
		p.entries[mac] = &entry{Offload: o, active: true}
	}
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
	const perEntry, always, longest = 20 * time.Millisecond, 256, time.Minute // far less than vswitch.MACAge
	return len(p.reserved) <= always || now.Sub(p.learned) >= min(time.Duration(len(p.reserved))*perEntry, longest)
}

// refresh keeps the FDB entry of an offloaded address from expiring while the kernel receives its
// frames. The frames may be older than a move, so they never move an address.
func (p *planner) refresh(mac overlay.MAC, at peer.Name, now time.Time) {
	f := p.t.Forwarder
	current, known := f.Station(mac)
	_, member := f.Routes().ShortID(at)

	if (known && current == at) || (!known && member) {
		f.LearnRemote(now, mac, at)
	}
}

// plan returns the state that the kernel should have now.
func (p *planner) plan(now time.Time) plan {
	f := p.t.Forwarder
	want := plan{remote: map[overlay.MAC]Offload{}, local: map[overlay.MAC]int{}, paths: map[Path]bool{}}

	p.learnAdopted(now)
	for _, m := range f.MACs() {
		if m.Peer == f.Self() {
			want.local[m.MAC] = p.ports[m.MAC]
			continue
		}
		p.choose(m.MAC, &want)
	}

	for mac, e := range p.entries {
		if _, chosen := want.remote[mac]; !chosen {
			p.retain(mac, e, &want)
		}
	}

	for _, t := range p.t.Tunnels.All() {
		want.paths[t.Endpoints()] = true
	}
	maps.Copy(want.paths, p.t.Retained.Load().Endpoints)
	p.addReflectors(&want)

	want.targets = p.targets()
	p.last = want
	return want
}

// choose adds a remote address to a plan if it has a direct offload.
func (p *planner) choose(mac overlay.MAC, want *plan) {
	o, ok := p.direct(mac)
	if !ok || p.reserved[mac] || p.entries[mac] == nil && len(p.entries) >= p.limit {
		return
	}
	f := p.t.Forwarder
	t := p.t.Tunnels.Of(f.Link(o.Peer, f.Self(), o.Peer))
	p.entries[mac] = &entry{Offload: o, chosen: true, active: true, used: t != nil && t.Uses.Load() > 0}
	want.add(mac, o)
}

// retain adds an entry that the Forwarder no longer chooses to a plan, if its frames are to stay in their tunnel.
func (p *planner) retain(mac overlay.MAC, e *entry, want *plan) {
	use := p.use(mac, e)
	e.chosen = false

	// In a sparse mesh, a session replaces the tunnel of a connection that has closed.
	if e.used && use != retained.Only && p.t.Sparse() {
		p.t.Forwarder.NoteSent(mac, 1)
		e.used = false
	}

	switch use {
	case retained.Never:
		delete(p.entries, mac)
		p.choose(mac, want) // the reason may be a tunnel that has been established just now
		return
	case retained.Standby:
		e.active = false
	case retained.Stay, retained.Both: // an FDB entry has only one destination
	case retained.Only:
		e.active = true
	}

	if e.active {
		want.add(mac, e.Offload)
	}
}

func (p *planner) use(mac overlay.MAC, e *entry) retained.Use {
	if p.reserved[mac] {
		return retained.Never
	}

	// Unlike a flow, the nftables table of a running daemon accepts only the current short IDs.
	use := p.t.UseOwn(e.Path, e.VNI, mac)
	if use != retained.Only && p.t.IsOutdated(e.VNI, e.Peer) {
		return retained.Never
	}
	return use
}

// addReflectors adds the entries of the reflectors to a plan, and accepts their paths.
func (p *planner) addReflectors(want *plan) {
	want.echoes = map[overlay.MAC]Offload{}
	for mac, r := range p.t.Retained.Load().Reflectors {
		want.echoes[mac] = Offload{Path: r.Endpoints, VNI: translate.NewVNI(r.From, r.To)}
		want.paths[r.Endpoints] = true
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
// left, so the planner remembers them for as long as the peer's tunnel is retained.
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
			targets[addr] = target{mac: mac, held: !e.chosen || !p.t.Forwarder.Reachable(e.Peer)}
		} else {
			delete(p.claims, addr)
		}
	}
	return targets
}

// learnAdopted tells the Forwarder about the adopted addresses whose peers have returned to the mesh. Their
// frames stay in the kernel, so the switch would not learn them.
func (p *planner) learnAdopted(now time.Time) {
	f := p.t.Forwarder
	for mac, e := range p.entries {
		if e.Peer != 0 {
			continue
		}

		if name, ok := f.Routes().Named(e.VNI.Dst()); ok && name != f.Self() {
			e.Peer = name
			p.refresh(mac, name, now)
		}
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
	return Offload{Path: t.Endpoints(), VNI: vni, Peer: d.Dst}, true
}

// final returns the plan to leave in the kernel at exit. Relays and other overlays need the daemon,
// so final restores the tunnels that are on standby. Evicted peers are left out, because the next run
// would adopt their tunnels.
func (p *planner) final() plan {
	if p.last.remote == nil {
		return p.last // the kernel still has the state of the previous run
	}

	want := plan{remote: maps.Clone(p.last.remote), local: p.last.local, targets: p.last.targets, paths: maps.Clone(p.last.paths)}
	p.addReflectors(&want)
	for mac, e := range p.entries {
		if p.use(mac, e) != retained.Never {
			want.add(mac, e.Offload)
		}
	}

	isEvicted := func(_ overlay.MAC, o Offload) bool { return p.t.Evicted(o.Peer, o.Remote) }
	maps.DeleteFunc(want.remote, isEvicted)
	maps.DeleteFunc(want.echoes, isEvicted)
	maps.DeleteFunc(want.paths, func(path Path, _ bool) bool { return p.t.Evicted(0, path.Remote) })
	return want
}
