package overlay

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/binary"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// MAC mobility.
//
// A frame from the port whose source address was just seen at another peer is either a move or an
// echo: a frame that we delivered and that a loop returned to us. The frame itself does not tell
// which. A station that moves repeats its gratuitous ARP byte for byte, and the frames that a kernel
// datapath delivers never pass through user space. So the switch tests the network instead. It
// defers the frame and broadcasts a probe on the port. If the probe returns, through the port or
// through another peer, there is a loop and the frame is dropped. Otherwise the station has moved.
// The probe is an ordinary frame, so other peers need not know about this mechanism.

const (
	// probeTimeout is how long the switch waits for a loop probe, and therefore how long a move takes.
	probeTimeout = 100 * time.Millisecond
	// lateProbe is how long a move is undone if the probe returns after its timeout.
	lateProbe = 2 * time.Second
	// maxMoves is how often a station may move here within macHold. More moves indicate a duplicate
	// address or a loop that filters probes (compare RFC 7432, section 15.1).
	maxMoves = 10

	maxDeferred     = 256  // frames
	maxDeferredSize = 9216 // bytes; a jumbo frame
	minFrame        = 60
	typeProbe       = 0x88b5 // IEEE 802 local experimental EtherType
)

// mobility holds the frames of stations that may have moved to this host.
type mobility struct {
	probeSource MAC           // constant
	wake        chan struct{} // signals a deferred frame or a returned probe
	running     atomic.Bool   // a switch sends probes
	loopSeen    atomic.Int64  // when a probe last returned, in Unix nanoseconds

	mu       sync.Mutex
	deferred []deferredFrame
	recent   []move // within macHold, oldest first
}

type deferredFrame struct {
	src  MAC
	tags string // VLAN tags
	data []byte // nil if the frame cannot be replayed
}

type move struct {
	station MAC
	from    peer.Name
	at      time.Time
}

func (m *mobility) init() {
	_, _ = rand.Read(m.probeSource[:])
	m.probeSource[0] = m.probeSource[0]&^1 | 2 // unicast, locally administered
	m.wake = make(chan struct{}, 1)
}

func (m *mobility) signal() {
	select {
	case m.wake <- struct{}{}:
	default:
	}
}

// probeReturned reports whether src is the source address of our probes, and if so records the loop.
func (m *mobility) probeReturned(now time.Time, src MAC) bool {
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
	f := slices.Concat(bytes.Repeat([]byte{0xff}, len(MAC{})), m.probeSource[:], []byte(tags))
	f = append(binary.BigEndian.AppendUint16(f, typeProbe), "overweave loop probe"...)
	return append(f, make([]byte, minFrame-len(f))...)
}

// vlanTags returns the VLAN tags of a frame that has a complete Ethernet header.
func vlanTags(frame []byte) string {
	const start = 2 * len(MAC{})
	end := start
	for end < start+maxTags*vlanTag && end+vlanTag+2 <= len(frame) {
		if t := binary.BigEndian.Uint16(frame[end:]); t != typeVLAN && t != typeQinQ {
			break
		}
		end += vlanTag
	}
	return string(frame[start:end])
}

// Defer takes a copy of a local frame that was refused because its source address was just seen at
// another peer. The [Switch] then checks the port for a loop. If there is no loop, it moves the
// station to this host about 100 ms later and sends the frame to the other peers.
//
// Defer returns false if the frame must be dropped: the port is known to be in a loop, the station
// moves too often, too many frames are waiting, or no Switch with a port is running. A Switch calls
// Defer for its own port; a kernel datapath calls it when [Forwarder.LearnLocal] returns false.
func (f *Forwarder) Defer(now time.Time, frame Frame) bool {
	m := &f.mobility
	_, src, ok := addresses(frame.Data)
	if at, known := f.macs.lookup(src); !ok || !known || at == f.self || !m.running.Load() || m.looped(now) {
		return false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.deferred) >= maxDeferred || m.countMoves(now, src) >= maxMoves {
		return false
	}
	d := deferredFrame{src: src, tags: vlanTags(frame.Data)}
	if frame.Segments == (Segments{}) && len(frame.Data) <= maxDeferredSize {
		d.data = bytes.Clone(frame.Data)
	}
	m.deferred = append(m.deferred, d)
	m.signal()
	return true
}

// countMoves returns how often a station has recently moved here. The caller must hold mu.
func (m *mobility) countMoves(now time.Time, station MAC) (n int) {
	for len(m.recent) > 0 && now.Sub(m.recent[0].at) >= macHold {
		m.recent = m.recent[1:]
	}
	for _, mv := range m.recent {
		if mv.station == station {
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

// moveHere records that a station has moved to this host.
func (f *Forwarder) moveHere(now time.Time, station MAC) {
	if from, known := f.macs.lookup(station); known && from != f.self {
		f.mobility.mu.Lock()
		f.mobility.recent = append(f.mobility.recent, move{station, from, now})
		f.mobility.mu.Unlock()
		f.macs.learn(station, f.self, now, true)
	}
}

// undoMoves reverts the latest moves, which were echoes in a slow loop. As long as those stations
// count as local, their frames would keep circulating.
func (f *Forwarder) undoMoves(now time.Time) {
	f.mobility.mu.Lock()
	recent := f.mobility.recent
	f.mobility.recent = nil
	f.mobility.mu.Unlock()
	for _, mv := range recent {
		if at, _ := f.macs.lookup(mv.station); at == f.self && now.Sub(mv.at) < lateProbe {
			f.macs.learn(mv.station, mv.from, now, true)
		}
	}
}

// runMobility decides about deferred frames until ctx is canceled.
func (s *Switch) runMobility(ctx context.Context) {
	m := &s.forwarder.mobility
	var warned time.Time
	for {
		select {
		case <-m.wake:
		case <-ctx.Done():
			return
		}
		vlans := m.waitingVLANs()
		if len(vlans) > 0 && !s.probeForLoop(ctx, vlans) {
			return
		}
		now, frames := time.Now(), m.take(vlans)
		if !m.looped(now) {
			s.replay(now, frames)
			continue
		}
		s.drops[DropForeign].Add(uint64(len(frames)))
		s.forwarder.undoMoves(now)
		if now.Sub(warned) >= MACAge {
			warned = now
			s.log.Warn("Ethernet loop detected; dropping frames that return to this host", "port", s.port.Name())
		}
	}
}

// probeForLoop sends a probe on each VLAN and waits for the timeout. It returns false if ctx is
// canceled first.
func (s *Switch) probeForLoop(ctx context.Context, vlans map[string]bool) bool {
	for tags := range vlans {
		if err := s.port.WriteFrames([]Frame{{Data: s.forwarder.mobility.probe(tags)}}); err != nil {
			s.portErr.Add(1)
		}
	}
	select {
	case <-time.After(probeTimeout):
		return true
	case <-ctx.Done():
		return false
	}
}

// replay moves the senders of deferred frames to this host and forwards the frames.
func (s *Switch) replay(now time.Time, frames []deferredFrame) {
	var b batch
	for _, d := range frames {
		s.forwarder.moveHere(now, d.src)
		if d.data != nil {
			decision := s.forwarder.CapturedFrame(now, d.data)
			s.apply(&b, s.forwarder.Resolve(now, s.self, d.data, decision), &Frame{Data: d.data})
		}
	}
	s.flush(&b, false) // a kernel datapath has not sent these frames
}
