package translate

import (
	"slices"
	"sync/atomic"

	"github.com/overweave/overweave/fastdp/internal/retain"
	"github.com/overweave/overweave/internal/base/cowmap"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// Tunnel is the VXLAN tunnel of a link to a neighbour. Everything but the atomic values is constant.
type Tunnel struct {
	Owner   *Tunnels // the tunnels of its datapath
	Remote  peer.Name
	ConnUID uint64
	Outer   Outer              // addresses of sent frames
	UDP     uint16             // destination port in both directions
	MayEcho bool               // the link's protocol can announce echo frames
	Receive func(frame []byte) // handles link protocol frames; must not retain them
	// Deliver passes frames that user space has decapsulated to the switch, which does not retain them.
	Deliver func([]overlay.Frame)

	Established atomic.Bool  // the peer has answered through the tunnel
	Echoes      atomic.Bool  // the peer supports echo frames
	ReceiveOnly atomic.Bool  // the switch gives the link no frames
	Silent      atomic.Bool  // the peer's daemon has left several probes in a row unanswered
	RTT         atomic.Int64 // in nanoseconds
	Sent        Counter
	Received    Counter
	Uses        atomic.Uint64 // grows whenever unicast frames are seen to enter the tunnel
	Resting     atomic.Bool   // the link looks at Uses only when Wake is called
	Idle        atomic.Bool   // the link is not busy, and may rest soon; it needs a report of the next frame
	Unreported  atomic.Bool   // the kernel can send frames without a report, so the link must not rest
	Flooded     atomic.Bool   // flooded frames have entered the tunnel; the link clears it
	Streaming   atomic.Bool   // see Stream; the link clears it
	Dropping    atomic.Bool   // the host has dropped packets that may belong to the tunnel; the link clears it
	Wake        func()
}

// Endpoints returns the addresses and the port of the tunnel.
func (t *Tunnel) Endpoints() retain.Endpoints { return t.Outer.Endpoints(t.UDP) }

// Use records that unicast frames have entered the tunnel.
func (t *Tunnel) Use(frames uint64) {
	t.Uses.Add(frames)
	if frames > 0 && t.Resting.Load() {
		t.Wake()
	}
}

// Flood records that a flooded frame has entered the tunnel. That causes a single probe, or in a full
// mesh a second of the normal heartbeat. With Use, one ARP request would make every tunnel on the broadcast tree busy for seconds.
func (t *Tunnel) Flood() {
	if !t.Flooded.Load() && !t.Flooded.Swap(true) {
		t.Wake()
	}
}

// Stream records that a flow of a full mesh may be sending frames into the tunnel without reporting them. The
// link keeps its normal heartbeat until a sweep has looked at the flow again.
func (t *Tunnel) Stream() {
	if !t.Streaming.Swap(true) {
		t.Wake()
	}
}

// Packet is a frame for a tunnel, with its VNI.
type Packet struct {
	VNI   VNI
	Frame []byte
	// AsOffloaded makes a frame without addresses take exactly the path of the containers' frames
	// through this host, even if that is expensive.
	AsOffloaded bool
}

// arrivalKey identifies the tunnel of an incoming frame.
type arrivalKey struct {
	outer Outer
	udp   uint16
}

func (t *Tunnel) arrival() arrivalKey { return arrivalKey{outer: t.Outer.Reversed(), udp: t.UDP} }

// Counter counts frames and bytes. It is safe for concurrent use.
type Counter struct{ frames, bytes atomic.Uint64 }

// Add adds to the counter.
func (c *Counter) Add(frames, bytes uint64) {
	c.frames.Add(frames)
	c.bytes.Add(bytes)
}

// Load returns the present values.
func (c *Counter) Load() overlay.Counter {
	return overlay.Counter{Frames: c.frames.Load(), Bytes: c.bytes.Load()}
}

// Tunnels holds the tunnels of a datapath. It is safe for concurrent use; readers take no lock. The zero value is empty.
type Tunnels struct {
	byConn    cowmap.Map[uint64, *Tunnel]
	byArrival cowmap.Map[arrivalKey, []*Tunnel] // the newest first: peers behind a NAT have the same address
}

// TunnelLink is a link whose frames the kernel can send through a VXLAN tunnel.
type TunnelLink interface {
	overlay.Link
	// Tunnel returns the link's tunnel. The result is never nil and does not change.
	Tunnel() *Tunnel
}

// Of returns the tunnel that a link uses; nil if the link belongs to another overlay or to another datapath.
func (s *Tunnels) Of(l overlay.Link) *Tunnel {
	if mine, ok := l.(TunnelLink); ok {
		if t := mine.Tunnel(); t.Owner == s {
			return t
		}
	}
	return nil
}

// Arriving returns the tunnels by which frames with these outer addresses arrive, the newest first. The caller must not change
// the list.
func (s *Tunnels) Arriving(o Outer, udp uint16) []*Tunnel { return s.byArrival.Get(arrivalKey{o, udp}) }

// Connection returns the tunnel of a connection; nil if there is none.
func (s *Tunnels) Connection(uid uint64) *Tunnel { return s.byConn.Get(uid) }

// All returns the tunnels by connection. The caller must not change the map.
func (s *Tunnels) All() map[uint64]*Tunnel { return s.byConn.All() }

// Add adds a tunnel, replacing any older tunnel of the same connection.
func (s *Tunnels) Add(t *Tunnel) {
	s.byConn.Update(func(m map[uint64]*Tunnel) { m[t.ConnUID] = t })
	s.byArrival.Update(func(m map[arrivalKey][]*Tunnel) { m[t.arrival()] = append([]*Tunnel{t}, m[t.arrival()]...) })
}

// Remove removes a tunnel. It leaves a newer tunnel of the same connection in place.
func (s *Tunnels) Remove(t *Tunnel) {
	s.byConn.Update(func(m map[uint64]*Tunnel) {
		if m[t.ConnUID] == t {
			delete(m, t.ConnUID)
		}
	})
	s.byArrival.Update(func(m map[arrivalKey][]*Tunnel) {
		left := slices.DeleteFunc(slices.Clone(m[t.arrival()]), func(o *Tunnel) bool { return o == t })
		m[t.arrival()] = left
		if len(left) == 0 {
			delete(m, t.arrival())
		}
	})
}
