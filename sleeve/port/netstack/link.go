package netstack

import (
	"net/netip"
	"sync"
	"sync/atomic"

	"gvisor.dev/gvisor/pkg/buffer"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/overlay"
)

const (
	// maxQueue is the number of packets that can wait for the port's reader. Further packets are
	// dropped, as they would be by a network card.
	maxQueue = 4096
	// maxTake is the number of bytes after which a read returns. A larger batch would fall out of
	// the CPU's cache before it is sent.
	maxTake = 192 << 10
	// maxGSO is the largest IP packet of a GSO frame, in bytes.
	maxGSO = 65535
)

// link is the stack's network interface. It queues outgoing packets for the port's reader.
type link struct {
	mac atomic.Pointer[tcpip.LinkAddress]
	mtu uint32

	dispatcher atomic.Pointer[stack.NetworkDispatcher] // nil while the link is not attached to the stack
	overflows  atomic.Uint64
	ready      chan struct{} // wakes the reader when packets are queued

	mu     sync.Mutex
	queue  []*stack.PacketBuffer // a ring buffer
	first  int
	count  int
	closed bool
}

var (
	_ stack.LinkEndpoint = (*link)(nil)
	_ stack.GSOEndpoint  = (*link)(nil)
)

func newLink(mac overlay.MAC, mtu int) *link {
	l := &link{mtu: uint32(mtu), ready: make(chan struct{}, 1), queue: make([]*stack.PacketBuffer, maxQueue)}
	l.SetLinkAddress(tcpip.LinkAddress(mac[:]))
	return l
}

// WritePackets queues packets for the reader of the port.
func (l *link) WritePackets(list stack.PacketBufferList) (int, tcpip.Error) {
	packets := list.AsSlice()
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		return 0, &tcpip.ErrClosedForSend{}
	}
	n := min(len(packets), len(l.queue)-l.count)
	for _, p := range packets[:n] {
		l.queue[(l.first+l.count)%len(l.queue)] = p.IncRef()
		l.count++
	}
	l.mu.Unlock()
	chans.Wake(l.ready)
	if n < len(packets) {
		l.overflows.Add(uint64(len(packets) - n))
		return n, &tcpip.ErrNoBufferSpace{}
	}
	return n, nil
}

// take moves up to len(dst) packets from the queue to dst. The caller must release them with
// DecRef. ok is false once the link is closed and the queue is empty.
func (l *link) take(dst []*stack.PacketBuffer) (n int, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for bytes := 0; n < len(dst) && l.count > 0 && bytes < maxTake; {
		dst[n], l.queue[l.first] = l.queue[l.first], nil
		bytes += dst[n].Size()
		l.first = (l.first + 1) % len(l.queue)
		l.count--
		n++
	}
	if l.count > 0 {
		chans.Wake(l.ready)
	}
	return n, n > 0 || !l.closed
}

// pending reports whether packets wait for the reader.
func (l *link) pending() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.count > 0
}

// close makes the reader stop after it has drained the queue.
func (l *link) close() {
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()
	chans.Wake(l.ready)
}

// announce sends a gratuitous ARP request for a local address (RFC 5227, section 3).
func (l *link) announce(addr netip.Addr) {
	b := make([]byte, header.EthernetMinimumSize+header.ARPSize)
	header.Ethernet(b).Encode(&header.EthernetFields{SrcAddr: l.LinkAddress(), DstAddr: header.EthernetBroadcastAddress, Type: header.ARPProtocolNumber})
	arp := header.ARP(b[header.EthernetMinimumSize:])
	arp.SetIPv4OverEthernet()
	arp.SetOp(header.ARPRequest)
	copy(arp.HardwareAddressSender(), l.LinkAddress())
	copy(arp.ProtocolAddressSender(), addr.AsSlice())
	copy(arp.ProtocolAddressTarget(), addr.AsSlice())
	p := stack.NewPacketBuffer(stack.PacketBufferOptions{Payload: buffer.MakeWithData(b)})
	defer p.DecRef()
	var list stack.PacketBufferList
	list.PushBack(p)
	_, _ = l.WritePackets(list) // a full queue is counted
}

// AddHeader implements [stack.LinkEndpoint].
func (l *link) AddHeader(p *stack.PacketBuffer) {
	header.Ethernet(p.LinkHeader().Push(header.EthernetMinimumSize)).Encode(&header.EthernetFields{
		SrcAddr: l.LinkAddress(), DstAddr: p.EgressRoute.RemoteLinkAddress, Type: p.NetworkProtocolNumber,
	})
}

// ParseHeader implements [stack.LinkEndpoint].
func (*link) ParseHeader(p *stack.PacketBuffer) bool {
	_, ok := p.LinkHeader().Consume(header.EthernetMinimumSize)
	return ok
}

// Attach implements [stack.LinkEndpoint].
func (l *link) Attach(d stack.NetworkDispatcher) {
	if d == nil {
		l.dispatcher.Store(nil)
		return
	}
	l.dispatcher.Store(&d)
}

// IsAttached implements [stack.LinkEndpoint].
func (l *link) IsAttached() bool { return l.dispatcher.Load() != nil }

// Capabilities implements [stack.LinkEndpoint]. It claims receive checksum offload, because GSO
// frames do not have valid checksums. WriteFrames verifies the checksums of all other frames.
func (*link) Capabilities() stack.LinkEndpointCapabilities {
	return stack.CapabilityRXChecksumOffload | stack.CapabilityResolutionRequired
}

// SupportedGSO implements [stack.GSOEndpoint].
func (*link) SupportedGSO() stack.SupportedGSO { return stack.HostGSOSupported }

// GSOMaxSize implements [stack.GSOEndpoint].
func (*link) GSOMaxSize() uint32 { return maxGSO }

// MTU implements [stack.LinkEndpoint].
func (l *link) MTU() uint32 { return l.mtu }

// SetMTU implements [stack.LinkEndpoint]. The MTU is constant.
func (*link) SetMTU(uint32) {}

// MaxHeaderLength implements [stack.LinkEndpoint].
func (*link) MaxHeaderLength() uint16 { return header.EthernetMinimumSize }

// LinkAddress implements [stack.LinkEndpoint].
func (l *link) LinkAddress() tcpip.LinkAddress { return *l.mac.Load() }

// SetLinkAddress implements [stack.LinkEndpoint].
func (l *link) SetLinkAddress(mac tcpip.LinkAddress) { l.mac.Store(&mac) }

// ARPHardwareType implements [stack.LinkEndpoint].
func (*link) ARPHardwareType() header.ARPHardwareType { return header.ARPHardwareEther }

// Wait implements [stack.LinkEndpoint]. The link has no goroutines.
func (*link) Wait() {}

// Close implements [stack.LinkEndpoint]. [Port.Close] closes the link.
func (*link) Close() {}

// SetOnCloseAction implements [stack.LinkEndpoint].
func (*link) SetOnCloseAction(func()) {}
