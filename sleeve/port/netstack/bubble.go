package netstack

import (
	"sync"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/overweave/overweave/internal/base/chans"
)

// inBubble reports whether the caller runs under testing/synctest, whose fake clock is the only clock
// without a monotonic reading. A false positive would cost only speed.
func inBubble() bool {
	now := time.Now()
	return now == now.Round(0) // unlike Equal, this compares the monotonic readings
}

// A pacer makes gVisor's TCP usable under testing/synctest.
//
// Idle TCP workers park themselves through the runtime's internals. A bubble does not count them as
// durably blocked, so its clock would never advance. Paused workers wait on a channel, which does
// count. The pacer therefore keeps the workers paused, and resumes them briefly when segments arrive.
//
// The pacer also holds each segment back until its next round. Otherwise two sockets on the same stack
// could exchange segments forever in a single instant, while the timer that ends the exchange never fires.
type pacer struct {
	tcp        stack.TransportProtocol
	arrived    chan struct{}
	stop, done chan struct{}

	mu     sync.Mutex
	held   []heldSegment
	closed bool
}

type heldSegment struct {
	to  stack.TransportDispatcher
	pkt *stack.PacketBuffer
}

// roundDelay is the simulated time between the arrival of a segment and its delivery. It is small enough
// not to matter to tests, and large enough that a retransmission timer fires within a few thousand rounds.
const roundDelay = 100 * time.Microsecond

// newPacedStack is like stack.New, but also starts a pacer.
func newPacedStack(o stack.Options) (*stack.Stack, *pacer) {
	p := &pacer{arrived: make(chan struct{}, 1), stop: make(chan struct{}), done: make(chan struct{})}
	for i, newProtocol := range o.NetworkProtocols {
		o.NetworkProtocols[i] = func(s *stack.Stack) stack.NetworkProtocol { return pacedProtocol{newProtocol(s), p} }
	}
	s := stack.New(o)
	p.tcp = s.TransportProtocolInstance(tcp.ProtocolNumber)
	p.tcp.Pause()
	go p.run()
	return s, p
}

type pacedProtocol struct {
	stack.NetworkProtocol
	pacer *pacer
}

func (p pacedProtocol) NewEndpoint(nic stack.NetworkInterface, d stack.TransportDispatcher) stack.NetworkEndpoint {
	return p.NetworkProtocol.NewEndpoint(nic, pacedDispatcher{d, p.pacer})
}

// A pacedDispatcher sees every incoming segment, including segments that the stack sends to itself.
type pacedDispatcher struct {
	stack.TransportDispatcher
	pacer *pacer
}

func (d pacedDispatcher) DeliverTransportPacket(protocol tcpip.TransportProtocolNumber, pkt *stack.PacketBuffer) stack.TransportPacketDisposition {
	if protocol == tcp.ProtocolNumber && d.pacer.hold(d.TransportDispatcher, pkt) {
		return stack.TransportPacketHandled
	}
	return d.TransportDispatcher.DeliverTransportPacket(protocol, pkt)
}

// hold keeps a segment for the next round. It returns false once the pacer is closed.
func (p *pacer) hold(to stack.TransportDispatcher, pkt *stack.PacketBuffer) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return false
	}
	p.held = append(p.held, heldSegment{to, pkt.Clone()})
	chans.Wake(p.arrived)
	return true
}

// deliver passes the held segments to their sockets.
func (p *pacer) deliver() {
	p.mu.Lock()
	held := p.held
	p.held = nil
	p.mu.Unlock()
	for _, s := range held {
		s.to.DeliverTransportPacket(tcp.ProtocolNumber, s.pkt)
		s.pkt.DecRef()
	}
}

func (p *pacer) run() {
	defer close(p.done)
	defer p.tcp.Resume()
	// A worker skips a socket that the application has locked, so after the last segment the workers
	// run a few more times, at growing intervals.
	var due <-chan time.Time
	var delay time.Duration
	for {
		select {
		case <-p.stop:
			return
		case <-p.arrived:
			if delay == roundDelay {
				continue
			}
			delay = roundDelay
		case <-due:
			p.deliver()
			p.tcp.Resume()
			p.tcp.Pause() // returns once the workers' queues are empty
			if delay *= 10; delay > time.Second {
				continue
			}
		}
		due = time.After(delay)
	}
}

// close resumes the workers permanently, so that the stack can shut down.
func (p *pacer) close() {
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()
	close(p.stop)
	<-p.done
	p.deliver()
}
