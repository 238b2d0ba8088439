package v1

import (
	"github.com/overweave/overweave/internal/packet/ippacket"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/link"
)

// treat decides how a frame is sent, following the table in section 10. An IPv6 packet that is too
// long causes an ICMP error, like an IPv4 packet with the don't-fragment bit, unless it is flooded
// or the MTU is below IPv6's minimum.
func treat(f *overlay.Frame, mtu int, fragTrusted bool) link.Treatment {
	tooLong := len(f.Data) > mtu+overlay.HeaderLen
	ip, isIPv4 := ippacket.ParseIPv4(f.Data)
	switch {
	case !isIPv4 && tooLong && !f.Flooded && mtu >= ippacket.MinIPv6MTU && ippacket.IsIPv6(f.Data):
		return link.ReplyTooBig
	case !isIPv4:
		return link.SendWithoutDF
	case ip.DontFragment() && !tooLong:
		return link.SendDF
	case ip.DontFragment() && f.Flooded:
		return link.Discard
	case ip.DontFragment():
		return link.ReplyTooBig
	case fragTrusted:
		return link.SendWithoutDF
	case tooLong:
		return link.SendFragments
	default:
		return link.SendDF
	}
}
