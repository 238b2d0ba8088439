package plainudp

import (
	"context"
	"encoding/binary"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// A datagram has the ID of its connection, the two peers of its frame, and the frame. A probe has only the ID.
const (
	idLen     = 8
	headerLen = idLen + 6 + 6

	tagAnswer     = 1 // the control message that answers a probe
	probeInterval = time.Second
	timeout       = 3 * probeInterval
)

// A link handles its events in one goroutine, because the callbacks must not be called under a lock.
type link struct {
	engine *engine
	params overlay.Params
	remote netip.AddrPort

	datagrams chan []byte // further datagrams are dropped while it is full
	answers   chan struct{}
	open      context.Context
	cancel    context.CancelFunc
	serving   sync.WaitGroup

	mu        sync.Mutex
	confirmed bool
	status    overlay.LinkStatus
}

func (e *engine) newLink(p overlay.Params) *link {
	l := &link{engine: e, params: p, datagrams: make(chan []byte, 256), answers: make(chan struct{}, 1)}
	l.remote = netip.AddrPortFrom(p.RemoteAddr.Addr().Unmap(), e.port)
	l.status = overlay.LinkStatus{Overlay: name, Remote: l.remote}
	l.open, l.cancel = context.WithCancel(context.Background())

	e.links.Store(p.ConnUID, l)
	return l
}

func (e *engine) dispatch(datagram []byte, from netip.Addr) {
	if len(datagram) < idLen {
		return
	}
	found, _ := e.links.Load(binary.BigEndian.Uint64(datagram))
	if l, ok := found.(*link); ok && from == l.remote.Addr() {
		select {
		case l.datagrams <- slices.Clone(datagram):
		default:
		}
	}
}

func (l *link) Confirm() {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.open.Err() == nil {
		l.confirmed = true
		l.serving.Go(l.serve)
	}
}

// serve probes the path, and puts the link on hold while the probes get no answers.
func (l *link) serve() {
	probe, silence := time.NewTimer(0), time.NewTimer(timeout)
	established, onHold := false, false
	for {
		select {
		case <-probe.C:
			_, _ = l.engine.socket.WriteToUDPAddrPort(l.id(), l.remote)
			probe.Reset(probeInterval)
		case datagram := <-l.datagrams:
			l.receive(datagram)
		case <-l.answers:
			if !established {
				l.report(overlay.Event{Kind: overlay.Established})
			}
			if onHold {
				l.report(overlay.Event{Kind: overlay.Healthy})
			}
			established, onHold = true, false
			silence.Reset(timeout)
		case <-silence.C:
			onHold = true
			l.report(overlay.Event{Kind: overlay.OnHold, Err: errors.New("no answer to probes")})
		case <-l.open.Done():
			return
		}
	}
}

func (l *link) id() []byte { return binary.BigEndian.AppendUint64(nil, l.params.ConnUID) }

func (l *link) report(e overlay.Event) {
	l.mu.Lock()
	l.status.Established, l.status.Reason = e.Err == nil, ""
	if e.Err != nil {
		l.status.Reason = e.Err.Error()
	}
	l.mu.Unlock()

	l.params.Report(e)
}

func (l *link) receive(datagram []byte) {
	if len(datagram) < headerLen+overlay.HeaderLen {
		_ = l.params.SendControl(tagAnswer, nil)
		return
	}

	// The switch drops a frame with an invalid name.
	src, _ := peer.FromBytes(datagram[idLen : idLen+6])
	dst, _ := peer.FromBytes(datagram[idLen+6 : headerLen])
	frame := overlay.Frame{Src: src, Dst: dst, Data: datagram[headerLen:]}

	l.count(&l.status.Received, frame)
	l.params.Receive([]overlay.Frame{frame})
}

func (l *link) Send(frames []overlay.Frame) {
	for _, f := range frames {
		if l.count(&l.status.Sent, f) {
			datagram := append(f.Dst.AppendBytes(f.Src.AppendBytes(l.id())), f.Data...)
			_, _ = l.engine.socket.WriteToUDPAddrPort(datagram, l.remote)
		}
	}
}

// count adds a frame to a counter, unless the link may not send.
func (l *link) count(c *overlay.Counter, f overlay.Frame) (maySend bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.confirmed {
		c.Frames++
		c.Bytes += uint64(len(f.Data))
	}
	return l.confirmed
}

func (l *link) Control(tag byte, _ []byte) {
	if tag == tagAnswer {
		select {
		case l.answers <- struct{}{}:
		default:
		}
	}
}

func (l *link) Status() overlay.LinkStatus {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.status
}

func (l *link) Close() {
	l.mu.Lock()
	l.confirmed = false
	l.cancel()
	l.mu.Unlock()

	l.serving.Wait()
	l.engine.links.CompareAndDelete(l.params.ConnUID, l)
}
