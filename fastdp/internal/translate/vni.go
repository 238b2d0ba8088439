package translate

import (
	"net/netip"

	"github.com/overweave/overweave/fastdp/internal/retain"
	"github.com/overweave/overweave/mesh/peer"
)

const maxVNI = 1<<24 - 1

// VNI is the VXLAN network identifier of a frame. It packs the short IDs of the frame's source and
// destination peers; see section 2.3 of docs/protocol/weavenet-fastdp.md.
type VNI uint32

// NewVNI returns the identifier for frames from one peer to another.
func NewVNI(src, dst peer.ShortID) VNI {
	return VNI(src&peer.MaxShortID) | VNI(dst&peer.MaxShortID)<<12
}

// Src returns the short ID of the peer where the frame entered the overlay.
func (v VNI) Src() peer.ShortID { return peer.ShortID(v) & peer.MaxShortID }

// Dst returns the short ID of the peer where the frame is to leave the overlay.
func (v VNI) Dst() peer.ShortID { return peer.ShortID(v>>12) & peer.MaxShortID }

// Reversed returns the identifier of frames in the other direction.
func (v VNI) Reversed() VNI { return NewVNI(v.Dst(), v.Src()) }

// Outer holds the outer IP addresses of a tunnelled frame.
type Outer struct{ Src, Dst netip.Addr }

// OuterOf returns the addresses of the frames that this host sends between two endpoints.
func OuterOf(e retain.Endpoints) Outer { return Outer{Src: e.Local, Dst: e.Remote} }

// Endpoints is the reverse of [OuterOf].
func (o Outer) Endpoints(udp uint16) retain.Endpoints {
	return retain.Endpoints{Local: o.Src, Remote: o.Dst, Port: udp}
}

// Reversed returns the addresses of frames in the other direction.
func (o Outer) Reversed() Outer { return Outer{Src: o.Dst, Dst: o.Src} }
