package policy

import (
	"math"
	"net/netip"

	"github.com/overweave/overweave/fastdp/allow/acl"
)

// Block allows traffic to or from an inclusive range of addresses.
type Block struct {
	First, Last netip.Addr
	Ports       PortRange
}

// PortRange is an inclusive range of destination ports for a protocol. With [AnyProtocol] it
// matches all traffic.
type PortRange struct {
	Protocol    Protocol
	First, Last uint16
}

const lastPort = math.MaxUint16

// allPorts matches all traffic.
var allPorts = PortRange{Protocol: AnyProtocol, Last: lastPort}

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
