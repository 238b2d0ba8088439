package translate

import (
	"hash/fnv"
	"maps"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// A host's kernel reflects the echo frames of its neighbours without the help of its daemon. An echo
// that returns therefore proves that the host still forwards. See section 5 of docs/protocol/fastdp2.md.

// echoPrefix starts every echo address. It is locally administered and unicast.
var echoPrefix = [3]byte{0x0e, 0x6f, 0x77}

// EchoMAC returns the source and destination address of the echo frames that a peer sends. It is derived
// from the peer's name, so that a restarted daemon can tell which peer an adopted reflector belongs to.
func EchoMAC(name peer.Name) overlay.MAC {
	h := fnv.New32a()
	h.Write(name.AppendBytes(nil))
	return overlay.MAC(append(echoPrefix[:], h.Sum(nil)[1:]...))
}

// IsEcho reports whether an address is reserved for echo frames.
func IsEcho(m overlay.MAC) bool { return [3]byte(m[:]) == echoPrefix }

// A Reflector is the kernel state that returns a neighbour's echo frames. It also describes the tunnel
// through which this host sends its own echo frames to that neighbour.
type Reflector struct {
	Outer Outer // of sent frames
	UDP   uint16
	VNI   VNI       // of sent frames
	Peer  peer.Name // zero if the reflector was adopted
}

// Reflectors holds the reflectors that the kernel should have, by the echo address of their peer. It is
// safe for concurrent use, and the zero value is empty.
type Reflectors struct {
	current atomic.Pointer[map[overlay.MAC]Reflector]

	mu   sync.Mutex // serializes writers
	held map[overlay.MAC]Held
}

// All returns the reflectors. The caller must not change the map.
func (s *Reflectors) All() map[overlay.MAC]Reflector {
	if all := s.current.Load(); all != nil {
		return *all
	}
	return nil
}

// LeadsTo reports whether the host at an underlay address reflects echo frames.
func (s *Reflectors) LeadsTo(addr netip.Addr) bool {
	for _, r := range s.All() {
		if r.Outer.Dst == addr {
			return true
		}
	}
	return false
}

// AdoptReflectors takes over the reflectors of a previous run for the hold time.
func (t *Translator) AdoptReflectors(found map[overlay.MAC]Reflector) {
	defer t.Adopted()
	s := &t.Reflectors
	s.mu.Lock()
	defer s.mu.Unlock()
	all := map[overlay.MAC]Reflector{}
	maps.Copy(all, found)
	maps.Copy(all, s.All())
	s.current.Store(&all)
}

// UpdateReflectors adds a reflector for each established tunnel that supports echo frames, and removes
// the reflectors whose hold has ended. It reports whether the set has changed.
func (t *Translator) UpdateReflectors(limit time.Duration, now time.Time) (changed bool) {
	s, self := &t.Reflectors, t.Forwarder.Self()
	s.mu.Lock()
	defer s.mu.Unlock()
	all := map[overlay.MAC]Reflector{}
	for _, tunnel := range t.Tunnels.All() {
		vni, known := t.VNI(self, tunnel.Remote)
		mac := EchoMAC(tunnel.Remote)
		if !known || !tunnel.Established.Load() || !tunnel.Echoes.Load() || mac == EchoMAC(self) {
			continue
		}
		// If two peers have the same echo address, the higher name gets no reflector and is treated like an older peer.
		if other, taken := all[mac]; !taken || tunnel.Remote < other.Peer {
			all[mac] = Reflector{Outer: tunnel.Outer, UDP: tunnel.UDP, VNI: vni, Peer: tunnel.Remote}
		}
	}
	held, hold := map[overlay.MAC]Held{}, Hold{Neighbours: t, Limit: limit}
	for mac, r := range s.All() {
		if _, linked := all[mac]; linked {
			continue
		}
		h, ok := s.held[mac]
		if !ok {
			h = Held{Hop: r.Peer, Addr: r.Outer.Dst, Lost: now}
		}
		if hold.Lasts(h, now) {
			all[mac], held[mac] = r, h
		}
	}
	changed = !maps.Equal(all, s.All())
	s.current.Store(&all)
	s.held = held
	return changed
}

// An EchoAnswer describes a peer whose kernel is returning echo frames.
type EchoAnswer struct {
	Peer   peer.Name // zero if the reflector was adopted
	Frozen bool      // the peer's daemon has an open link, but answers no probes
}

// SetEchoAnswers replaces the peers that are returning echo frames, and returns the previous map. The keys
// are echo addresses. Neither map may be changed afterwards.
func (t *Translator) SetEchoAnswers(answers map[overlay.MAC]EchoAnswer) (previous map[overlay.MAC]EchoAnswer) {
	if old := t.answers.Swap(&answers); old != nil {
		return *old
	}
	return nil
}

// EchoAnswer returns the answer of a peer. ok is false if the peer is not returning echo frames.
func (t *Translator) EchoAnswer(name peer.Name) (a EchoAnswer, ok bool) {
	answers := t.answers.Load()
	if answers == nil {
		return EchoAnswer{}, false
	}

	a, ok = (*answers)[EchoMAC(name)]
	return a, ok && (a.Peer == name || a.Peer == 0)
}

// Frozen reports whether the tunnel to a peer works although the peer's daemon answers no probes. A relay
// cannot replace such a tunnel, because only the daemon can make its kernel accept frames from the relay.
func (t *Translator) Frozen(name peer.Name) bool {
	a, ok := t.EchoAnswer(name)
	return ok && a.Frozen
}

// Unresponsive reports whether neither the daemon nor the kernel at the other end of a tunnel is answering.
// That is known early in a burst of probes, and is too little evidence for a failure on its own. It suffices
// if the routes avoid the tunnel too, because the peer has then seen a whole burst go unanswered.
func (t *Translator) Unresponsive(tunnel *Tunnel) bool {
	_, echoes := t.EchoAnswer(tunnel.Remote)
	return tunnel.Silent.Load() && !echoes
}

// Flow returns the key and the action of the Open vSwitch flow that implements the reflector of an echo
// address. ok is false if the datapath has no port for the tunnel.
func (r Reflector) Flow(mac overlay.MAC, ports *Ports) (k FlowKey, a Action, ok bool) {
	port, ok := ports.Tunnels[r.UDP]
	k = FlowKey{Kind: KindTunnelSource, Port: port, MAC: mac, VNI: r.VNI.Reversed(), Outer: r.Outer.Reversed()}
	return k, Action{Kind: OutputTunnel, Port: port, VNI: r.VNI, Outer: r.Outer}, ok
}

// Reflects reports whether a flow matches echo frames.
func (k FlowKey) Reflects() bool { return k.Kind == KindTunnelSource && IsEcho(k.MAC) }

// reflect translates a flow that matches echo frames.
func (t *Translator) reflect(k FlowKey) Result {
	r, exists := t.Reflectors.All()[k.MAC]
	wanted, a, ok := r.Flow(k.MAC, t.Ports.Load())
	if !exists || !ok || k != wanted {
		return resultStale
	}
	return Result{Actions: []Action{a}}
}
