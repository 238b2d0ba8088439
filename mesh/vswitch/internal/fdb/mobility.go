package fdb

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/packet/ether"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// MAC mobility.
//
// A frame from the port whose source address was just seen at another peer is either a move or an
// echo: a frame that we delivered and that a loop returned to us. The frame itself does not tell
// which. A container that moves repeats its gratuitous ARP byte for byte, and the frames that a kernel
// datapath delivers never pass through user space. The switch therefore tests the network instead. It
// defers the frame and broadcasts a probe on the port. If the probe returns, through the port or
// through another peer, there is a loop and the frame is dropped. Otherwise the address has moved.
// The probe is an ordinary frame, so other peers need not know about this mechanism.

const (
	// probeTimeout is how long the switch waits for a loop probe, and therefore how long a move takes.
	probeTimeout = 100 * time.Millisecond
	// lateProbe is how long a move is undone if the probe returns after its timeout.
	lateProbe = 2 * time.Second
	// maxMoves is how often an address may move here within macHold. More moves indicate a duplicate
	// address or a loop that filters probes (compare RFC 7432, section 15.1).
	maxMoves = 10

	maxDeferred     = 256  // frames
	maxDeferredSize = 9216 // bytes; a jumbo frame
	minFrame        = 60
	typeProbe       = 0x88b5 // IEEE 802 local experimental EtherType
)

// mobility holds the frames from addresses that may have moved to this host.
type mobility struct {
	probeSource overlay.MAC   // constant
	wake        chan struct{} // signals a deferred frame or a returned probe
	running     atomic.Bool   // a switch sends probes
	loopSeen    atomic.Int64  // when a probe last returned, in Unix nanoseconds

	mu       sync.Mutex
	deferred []deferredFrame
	recent   []move // within macHold, oldest first
}

type deferredFrame struct {
	src  overlay.MAC
	tags string // VLAN tags
	data []byte // nil if the frame cannot be replayed
}

type move struct {
	addr overlay.MAC
	from peer.Name
	at   time.Time
}

func (m *mobility) init() {
	_, _ = rand.Read(m.probeSource[:])
	m.probeSource[0] = m.probeSource[0]&^1 | 2 // unicast, locally administered
	m.wake = make(chan struct{}, 1)
}

func (m *mobility) signal() { chans.Wake(m.wake) }

// probeReturned reports whether src is the source address of our probes, and if so records the loop.
func (m *mobility) probeReturned(now time.Time, src overlay.MAC) bool {
	if src != m.probeSource {
		return false
	}
	m.loopSeen.Store(now.UnixNano())
	m.signal()
	return true
}

func (m *mobility) looped(now time.Time) bool {
	return time.Duration(now.UnixNano()-m.loopSeen.Load()).Abs() < macHold
}

// probe returns a loop probe for the VLAN with the given tags.
func (m *mobility) probe(tags string) []byte {
	f := slices.Concat(bytes.Repeat([]byte{0xff}, len(overlay.MAC{})), m.probeSource[:], []byte(tags))
	f = append(binary.BigEndian.AppendUint16(f, typeProbe), "overweave loop probe"...)
	return append(f, make([]byte, max(0, minFrame-len(f)))...)
}

// Defer takes a local frame that LearnLocal has refused, and copies it if it is to be replayed. It returns
// false if the frame must be dropped.
func (f *FDB) Defer(now time.Time, frame []byte, replay bool) bool {
	if len(frame) < ether.HeaderLen {
		return false
	}
	m, src := &f.mobility, overlay.MAC(frame[6:12])
	if at, known := f.Lookup(src); !known || at == f.self || !m.running.Load() || m.looped(now) {
		return false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.deferred) >= maxDeferred || m.countMoves(now, src) >= maxMoves {
		return false
	}
	_, payload := ether.Payload(frame)
	d := deferredFrame{src: src, tags: string(frame[12 : payload-2])}
	if replay && len(frame) <= maxDeferredSize {
		d.data = bytes.Clone(frame)
	}
	m.deferred = append(m.deferred, d)
	m.signal()
	return true
}

// countMoves returns how often an address has recently moved here. The caller must hold mu.
func (m *mobility) countMoves(now time.Time, addr overlay.MAC) (n int) {
	for len(m.recent) > 0 && now.Sub(m.recent[0].at) >= macHold {
		m.recent = m.recent[1:]
	}
	for _, mv := range m.recent {
		if mv.addr == addr {
			n++
		}
	}
	return n
}

// waitingVLANs returns the VLANs that have deferred frames.
func (m *mobility) waitingVLANs() map[string]bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	vlans := map[string]bool{}
	for _, d := range m.deferred {
		vlans[d.tags] = true
	}
	return vlans
}

// take removes and returns the deferred frames of the given VLANs.
func (m *mobility) take(vlans map[string]bool) (taken []deferredFrame) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.deferred = slices.DeleteFunc(m.deferred, func(d deferredFrame) bool {
		if vlans[d.tags] {
			taken = append(taken, d)
		}
		return vlans[d.tags]
	})
	return taken
}

// moveHere records that an address has moved to this host.
func (f *FDB) moveHere(now time.Time, addr overlay.MAC) {
	if from, known := f.Lookup(addr); known && from != f.self {
		f.mobility.mu.Lock()
		f.mobility.recent = append(f.mobility.recent, move{addr, from, now})
		f.mobility.mu.Unlock()
		f.learn(addr, f.self, now, true)
	}
}

// undoMoves reverts the latest moves, which were echoes in a slow loop. As long as those addresses
// count as local, their frames would keep circulating.
func (f *FDB) undoMoves(now time.Time) {
	f.mobility.mu.Lock()
	recent := f.mobility.recent
	f.mobility.recent = nil
	f.mobility.mu.Unlock()
	for _, mv := range recent {
		if at, _ := f.Lookup(mv.addr); at == f.self && now.Sub(mv.at) < lateProbe {
			f.learn(mv.addr, mv.from, now, true)
		}
	}
}

// A Port is the switch's side of MAC mobility.
type Port struct {
	Write  func(frame []byte)           // to the local containers
	Replay func(frame []byte)           // forwards a deferred frame whose address has moved here
	Looped func(dropped int, warn bool) // reports a loop; warn is rate-limited
}

// StartMobility makes Defer accept frames. It returns a function that decides about them until ctx is done.
func (f *FDB) StartMobility(ctx context.Context, port Port) (run func()) {
	f.mobility.running.Store(true)
	return func() {
		defer f.mobility.running.Store(false)
		f.runMobility(ctx, port)
	}
}

func (f *FDB) runMobility(ctx context.Context, port Port) {
	m := &f.mobility
	var warned time.Time
	for {
		select {
		case <-m.wake:
		case <-ctx.Done():
			return
		}
		vlans := m.waitingVLANs()
		for tags := range vlans {
			port.Write(m.probe(tags))
		}
		if len(vlans) > 0 && backoff.Sleep(ctx, probeTimeout) != nil {
			return
		}
		now, frames := time.Now(), m.take(vlans)
		if m.looped(now) {
			f.undoMoves(now)
			warn := now.Sub(warned) >= MaxAge
			if port.Looped(len(frames), warn); warn {
				warned = now
			}
			continue
		}
		for _, d := range frames {
			if f.moveHere(now, d.src); d.data != nil {
				port.Replay(d.data)
			}
		}
	}
}
