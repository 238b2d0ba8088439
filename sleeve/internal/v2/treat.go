package v2

import (
	"github.com/overweave/overweave/internal/packet/ippacket"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/link"
)

// treat decides how a frame is sent (section 6). Datagrams that the network may fragment are used only if the sender of the frame
// cannot be told the MTU.
func treat(f *overlay.Frame, mtu int) link.Treatment {
	if len(f.Data) <= mtu+overlay.HeaderLen {
		return link.SendDF
	}
	at, v6, isIP := ippacket.Find(f.Data)
	switch {
	case !isIP, v6 && (f.Flooded || mtu-ippacket.TagsLen(at) < ippacket.MinIPv6MTU):
		return link.SendWithoutDF
	case v6:
		return link.ReplyTooBig
	case !ippacket.DontFragment(f.Data[at:]):
		return link.SendFragments
	case f.Flooded:
		return link.SendWithoutDF
	default:
		return link.ReplyTooBig
	}
}
