package fakehost

import (
	"context"
	"net"
	"sync"
)

// A Process is one run of a program. All its input and output passes through handles that stop working
// when it exits, and that wait while it is stalled.
type Process struct {
	handover bool // the kernel keeps its sockets for the next process

	life context.Context // canceled when the process has exited
	end  context.CancelFunc

	mu      sync.Mutex
	resumed chan struct{} // nil unless the process is stalled
	unsent  []func()      // the output during a stall
}

func newProcess(handover bool) *Process {
	p := &Process{handover: handover}
	p.life, p.end = context.WithCancel(context.Background())
	return p
}

// Start returns a process that owns the hosts that are opened from now on, so that a simulation can
// stall and kill it. Otherwise each Host has a process of its own. With handover, the TAP device and
// the upcall sockets outlive the process, as they do with hostnet.Config.Handover.
func (m *Machine) Start(handover bool) *Process {
	p := newProcess(handover)
	m.process.Store(p)
	return p
}

// Alive reports whether the process has not exited yet.
func (p *Process) Alive() bool { return p.life.Err() == nil }

// Exit disables all handles of the process. It is idempotent.
func (p *Process) Exit() { p.end() }

// Stall keeps the process from receiving and sending until resume is called.
func (p *Process) Stall() (resume func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.resumed = make(chan struct{})

	return func() {
		p.mu.Lock()
		resumed, unsent := p.resumed, p.unsent
		p.resumed, p.unsent = nil, nil
		p.mu.Unlock()

		for _, send := range unsent {
			p.Output(send)
		}
		close(resumed)
	}
}

// Output calls send now or at the end of a stall, unless the process has exited.
func (p *Process) Output(send func()) {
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

// A Handle is a process's file descriptor for something in the kernel.
type Handle struct {
	process *Process
	open    context.Context // canceled by Close, and when the process exits
	close   context.CancelFunc
}

// NewHandle returns an open handle.
func (p *Process) NewHandle() Handle {
	open, cancel := context.WithCancel(p.life)
	return Handle{p, open, cancel}
}

// Context returns a context that is canceled by Close, and when the process exits.
func (h Handle) Context() context.Context { return h.open }

// Close unblocks the handle's reader.
func (h Handle) Close() error {
	h.close()
	return nil
}

// AwaitResume blocks while the process is stalled. It returns [net.ErrClosed] once the handle is closed.
//
// Only reads may wait here. Writers often hold a mutex, and the clock of synctest would stop while another
// goroutine waits for that mutex.
func (h Handle) AwaitResume() error {
	h.process.mu.Lock()
	resumed := h.process.resumed
	h.process.mu.Unlock()

	if resumed != nil {
		select {
		case <-resumed:
		case <-h.open.Done():
		}
	}
	if h.open.Err() != nil {
		return net.ErrClosed
	}
	return nil
}

// Output is like [Process.Output], but fails if the handle is closed.
func (h Handle) Output(send func()) error {
	if h.open.Err() != nil {
		return net.ErrClosed
	}
	h.process.Output(send)
	return nil
}
