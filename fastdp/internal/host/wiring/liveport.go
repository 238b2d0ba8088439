package wiring

import (
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/overlay"
)

var (
	_ overlay.QueuedPort  = (*LivePort)(nil)
	_ overlay.LendingPort = (*LivePort)(nil)
	_ overlay.FairPort    = (*LivePort)(nil)
)

// LivePort is a port of the switch on a network device of this host. When the device is removed, readers wait until it is
// replaced.
type LivePort struct {
	failed  func() // called when the device no longer works; it must not block
	current atomic.Pointer[openPort]

	mu     sync.Mutex // guards replacing and closing
	closed chan struct{}
}

// fairPort has the optional methods that both kinds of port in package port have.
type fairPort interface {
	BorrowFrames(self overlay.Port, queue int) ([]overlay.Frame, error)
	QueueStatus() overlay.QueueStatus
}

// openPort is a port with an open device.
type openPort struct {
	overlay.SegmentedPort
	broken   atomic.Bool
	replaced chan struct{} // closed when the device has been replaced
}

func newLivePort(failed func()) *LivePort {
	return &LivePort{failed: failed, closed: make(chan struct{})}
}

// works reports whether the device is open, and no reader has found that it was removed.
func (l *LivePort) works() bool {
	p := l.current.Load()
	return p != nil && !p.broken.Load()
}

// replace closes the device and opens another.
func (l *LivePort) replace(open func() (overlay.SegmentedPort, error)) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.isClosed() {
		return net.ErrClosed
	}
	old := l.current.Load()
	if old != nil {
		old.broken.Store(true)
		_ = old.Close() // an error means that the device was removed
	}
	port, err := open()
	if err != nil {
		return err
	}
	l.current.Store(&openPort{SegmentedPort: port, replaced: make(chan struct{})})
	if old != nil {
		close(old.replaced)
	}
	return nil
}

func (l *LivePort) isClosed() bool { return chans.IsClosed(l.closed) }

// read reads from the device, or from its replacement.
func (l *LivePort) read(from func(*openPort) (int, error)) (int, error) {
	for {
		p := l.current.Load()
		n, err := from(p)
		if err == nil {
			return n, nil
		}
		if err != errNoQueue && !l.isClosed() && !p.broken.Swap(true) {
			l.failed()
		}
		select {
		case <-p.replaced:
		case <-l.closed:
			return 0, fmt.Errorf("port %s: %w", l.Name(), net.ErrClosed)
		}
	}
}

// Name implements [overlay.Port].
func (l *LivePort) Name() string { return l.current.Load().Name() }

// MTU implements [overlay.Port].
func (l *LivePort) MTU() int { return l.current.Load().MTU() }

// Read implements [overlay.Port].
func (l *LivePort) Read(bufs [][]byte, sizes []int) (int, error) {
	return l.read(func(p *openPort) (int, error) { return p.Read(bufs, sizes) })
}

// ReadFrames implements [overlay.SegmentedPort].
func (l *LivePort) ReadFrames(frames []overlay.Frame) (int, error) { return l.ReadQueue(0, frames) }

// Queues implements [overlay.QueuedPort]. Callers ask once, before they read.
func (l *LivePort) Queues() int {
	if q, ok := l.current.Load().SegmentedPort.(overlay.QueuedPort); ok {
		return q.Queues()
	}
	return 1
}

var errNoQueue = errors.New("the device has fewer queues")

// ReadQueue implements [overlay.QueuedPort].
func (l *LivePort) ReadQueue(queue int, frames []overlay.Frame) (int, error) {
	return l.read(func(p *openPort) (int, error) {
		switch q, ok := p.SegmentedPort.(overlay.QueuedPort); {
		case ok && queue < q.Queues():
			return q.ReadQueue(queue, frames)
		case queue == 0:
			return p.ReadFrames(frames)
		}
		return 0, errNoQueue
	})
}

// BorrowFrames implements [overlay.LendingPort].
func (l *LivePort) BorrowFrames(self overlay.Port, queue int) (frames []overlay.Frame, err error) {
	if self != overlay.Port(l) {
		return nil, errors.ErrUnsupported
	}
	_, err = l.read(func(p *openPort) (_ int, err error) {
		if q, ok := p.SegmentedPort.(overlay.QueuedPort); queue > 0 && (!ok || queue >= q.Queues()) {
			return 0, errNoQueue
		}
		frames, err = p.SegmentedPort.(fairPort).BorrowFrames(p.SegmentedPort, queue)
		return 0, err
	})
	return frames, err
}

// QueueStatus implements [overlay.FairPort] with the counters of the current device.
func (l *LivePort) QueueStatus() overlay.QueueStatus {
	return l.current.Load().SegmentedPort.(fairPort).QueueStatus()
}

// Write implements [overlay.Port].
func (l *LivePort) Write(frames [][]byte) error { return l.current.Load().Write(frames) }

// WriteFrames implements [overlay.SegmentedPort].
func (l *LivePort) WriteFrames(frames []overlay.Frame) error {
	return l.current.Load().WriteFrames(frames)
}

// Close implements [overlay.Port].
func (l *LivePort) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.isClosed() {
		return nil
	}
	close(l.closed)
	if p := l.current.Load(); p != nil {
		return p.Close()
	}
	return nil
}

// segmented returns the open port. All ports on Linux support GSO frames, and other systems have no ports.
func segmented(p overlay.Port, err error) (overlay.SegmentedPort, error) {
	if err != nil {
		return nil, err
	}
	return p.(overlay.SegmentedPort), nil
}
