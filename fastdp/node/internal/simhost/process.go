package simhost

import (
	"context"
	"net"
	"sync"
	"sync/atomic"

	"github.com/overweave/overweave/fastdp/node"
)

// A process is one run of a daemon.
type process struct {
	kernel  *kernel
	sockets *sockets
	node    atomic.Pointer[node.Node] // nil once the process has begun to stop

	life context.Context // canceled when the process has exited
	end  context.CancelFunc

	mu      sync.Mutex
	resumed chan struct{} // nil unless the process is stalled
	unsent  []func()      // the output during a stall
}

func newProcess(k *kernel) (*process, error) {
	s, err := k.openSockets()
	if err != nil {
		return nil, err
	}

	p := &process{kernel: k, sockets: s}
	p.life, p.end = context.WithCancel(context.Background())
	return p, nil
}

// Alive reports whether the process has not exited yet.
func (p *process) Alive() bool { return p.life.Err() == nil }

// exit disables all handles of the process. It is idempotent.
func (p *process) exit() {
	p.end()
	if !p.kernel.host.Handover {
		p.kernel.closeSockets()
	}
}

func (p *process) stall() (resume func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.resumed = make(chan struct{})

	return func() {
		p.mu.Lock()
		resumed, unsent := p.resumed, p.unsent
		p.resumed, p.unsent = nil, nil
		p.mu.Unlock()

		for _, send := range unsent {
			p.output(send)
		}
		close(resumed)
	}
}

// awaitResume blocks while the process is stalled. It returns [net.ErrClosed] when ctx is done, which must
// be derived from p.life.
//
// Only reads may wait here. Writers often hold a mutex, and the clock of synctest would stop while another
// goroutine waits for that mutex.
func (p *process) awaitResume(ctx context.Context) error {
	p.mu.Lock()
	resumed := p.resumed
	p.mu.Unlock()

	if resumed != nil {
		select {
		case <-resumed:
		case <-ctx.Done():
		}
	}
	if ctx.Err() != nil {
		return net.ErrClosed
	}
	return nil
}

// output calls send now or at the end of a stall, unless the process has exited.
func (p *process) output(send func()) {
	p.mu.Lock()
	stalled := p.resumed != nil
	if stalled {
		p.unsent = append(p.unsent, send)
	}
	p.mu.Unlock()

	if !stalled && p.Alive() {
		send()
	}
}

// A handle is a process's file descriptor for something in the kernel.
type handle struct {
	process *process
	open    context.Context // canceled by Close, and when the process exits
	close   context.CancelFunc
}

func (p *process) newHandle() handle {
	open, cancel := context.WithCancel(p.life)
	return handle{p, open, cancel}
}

// Close unblocks the handle's reader.
func (h handle) Close() error {
	h.close()
	return nil
}

// write is like [process.output], but fails if the handle is closed.
func (h handle) write(send func()) error {
	if h.open.Err() != nil {
		return net.ErrClosed
	}
	h.process.output(send)
	return nil
}
