package netstack

import (
	"net/netip"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
)

// withICMPFilter returns a network protocol whose ICMP errors pass through an icmpFilter.
func withICMPFilter(newProtocol stack.NetworkProtocolFactory) stack.NetworkProtocolFactory {
	return func(s *stack.Stack) stack.NetworkProtocol { return filteredProtocol{newProtocol(s), s} }
}

type filteredProtocol struct {
	stack.NetworkProtocol
	stack *stack.Stack
}

func (p filteredProtocol) NewEndpoint(nic stack.NetworkInterface, d stack.TransportDispatcher) stack.NetworkEndpoint {
	return p.NetworkProtocol.NewEndpoint(nic, icmpFilter{d, p.stack})
}

// An icmpFilter delivers "destination unreachable" errors for TCP only to sockets that are dialing.
//
// When a listener accepts a connection with a SYN cookie, gVisor briefly exposes an endpoint that is
// connecting but has no handshake state. In the oldest revision that we support, an ICMP error at that
// moment dereferences nil and crashes the program. Dropping the errors is safe: an incomplete incoming
// handshake times out, and an established connection must survive them anyway (RFC 5461).
//
// The filter sits behind IP reassembly and also sees the errors from failed address resolution.
type icmpFilter struct {
	stack.TransportDispatcher
	stack *stack.Stack
}

func (f icmpFilter) DeliverTransportError(local, remote tcpip.Address, network tcpip.NetworkProtocolNumber,
	transport tcpip.TransportProtocolNumber, err stack.TransportError, pkt *stack.PacketBuffer,
) {
	if transport != tcp.ProtocolNumber || err.Kind() == stack.PacketTooBigTransportError {
		f.TransportDispatcher.DeliverTransportError(local, remote, network, transport, err, pkt)
		return
	}

	const quoted = 8 // an ICMP error quotes at least this many bytes of the TCP header
	ports, ok := pkt.Data().PullUp(quoted)
	if !ok {
		return
	}

	id := toEndpointID(
		netip.AddrPortFrom(fromAddress(local), header.TCP(ports).SourcePort()),
		netip.AddrPortFrom(fromAddress(remote), header.TCP(ports).DestinationPort()),
	)
	ep, ok := f.stack.FindTransportEndpoint(network, transport, id, nic).(*tcp.Endpoint)
	if ok && ep.EndpointState() == tcp.StateSynSent {
		ep.HandleError(err, pkt)
	}
}
