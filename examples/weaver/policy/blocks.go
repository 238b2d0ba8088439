package policy

import (
	"math"
	"net/netip"

	"github.com/overweave/overweave/fastdp/allow/acl"
)

const lastPort = math.MaxUint16

// everywhere holds all addresses.
var everywhere = []acl.Span{
	acl.SpanOf(netip.PrefixFrom(netip.IPv4Unspecified(), 0)),
	acl.SpanOf(netip.PrefixFrom(netip.IPv6Unspecified(), 0)),
}

// spans returns the addresses of a peer's block without its exceptions.
func (p *Peer) spans() []acl.Span {
	if !p.Block.IsValid() {
		return nil
	}
	rest := []acl.Span{acl.SpanOf(p.Block)}
	for _, e := range p.Except {
		if !e.IsValid() || e.Addr().BitLen() != p.Block.Addr().BitLen() {
			continue
		}
		hole := acl.SpanOf(e)
		var next []acl.Span
		for _, s := range rest {
			if hole.Last.Less(s.First) || s.Last.Less(hole.First) {
				next = append(next, s)
				continue
			}
			if s.First.Less(hole.First) {
				next = append(next, acl.Span{First: s.First, Last: hole.First.Prev()})
			}
			if hole.Last.Less(s.Last) {
				next = append(next, acl.Span{First: hole.Last.Next(), Last: s.Last})
			}
		}
		rest = next
	}
	return rest
}
