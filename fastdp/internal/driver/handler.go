package driver

import (
	"context"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/fastdp/handover"
	"github.com/overweave/overweave/fastdp/internal/quota"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/odp"
)

const (
	upcallBatch    = 64
	handlerRestart = 100 * time.Millisecond
	// handlerStuck is how long a handler may work on one batch of upcalls. Every request to the kernel has a shorter deadline.
	handlerStuck = 15 * time.Second
)

// An upcallSource says which upcalls a handler receives.
type upcallSource uint8

const (
	fromLocalPorts upcallSource = iota
	fromTunnels
	fromIdleFlows // see firstuse.go
)

// handler serves one upcall socket. It receives the frames that miss the flow table and the frames
// that flows pass to user space. Each handler has its own netlink connection, so that handlers do
// not wait for each other.
type handler struct {
	*state
	conn     *odp.Conn
	writer   *writer
	slowPath *quota.RateLimiter // shared by all handlers
	source   upcallSource
	entry    string // the name of the socket in Config.Files
	renewed  func() // called after the socket has been replaced
	upcalls  [upcallBatch]odp.Upcall
	busy     atomic.Int64 // when the current batch was read, in Unix nanoseconds; 0 while idle
	replaced atomic.Bool  // another handler has taken its place

	mu     sync.Mutex
	socket *odp.UpcallReader // replaced when it fails
}

func (h *handler) open() (*odp.UpcallReader, error) {
	c := odp.UpcallConfig{Batch: upcallBatch, KeepQueueing: true}
	if h.source == fromIdleFlows {
		c.Batch = reportBatch
		return h.conn.OpenUpcalls(c)
	}

	resume := func(files []*os.File) (*odp.UpcallReader, error) { return h.conn.FileUpcalls(c, files) }
	return handover.Open(h.cfg.Files, h.entry, resume, func() (*odp.UpcallReader, error) { return h.conn.OpenUpcalls(c) })
}

func (h *handler) upcallReader() *odp.UpcallReader {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.socket
}

func (h *handler) close() {
	_ = h.upcallReader().Close()
	_ = h.conn.Close()
}

// supervise handles upcalls until ctx is done or the datapath is gone, and reopens the socket
// whenever it fails. It returns nil if another handler has replaced h.
func (h *handler) supervise(ctx context.Context) error {
	for {
		err := h.run(ctx)
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case isGone(err):
			return errGone
		case h.replaced.Load():
			return nil
		}
		h.count.handlerRestarts.Add(1)
		h.cfg.Log.Warn("fastdp: upcall socket failed, opening another", "err", err)
		if backoff.Sleep(ctx, handlerRestart) != nil {
			return context.Cause(ctx)
		}
		if err := h.renew(); err != nil {
			h.cfg.Log.Warn("fastdp: upcall socket not opened", "err", err)
		}
	}
}

// renew replaces a failed socket.
func (h *handler) renew() error {
	socket, err := h.open()
	if err != nil {
		return err
	}
	h.mu.Lock()
	old := h.socket
	h.socket = socket
	h.mu.Unlock()
	h.renewed()
	return old.Close()
}

func (h *handler) run(ctx context.Context) error {
	socket := h.upcallReader()
	for {
		n, err := socket.Read(ctx, h.upcalls[:])
		if err != nil {
			return err
		}
		h.busy.Store(time.Now().UnixNano())
		err = h.handle(ctx, h.upcalls[:n])
		h.busy.Store(0)
		if isGone(err) {
			return err
		}
		if err != nil {
			h.cfg.Log.Warn("fastdp: upcalls not handled", "err", err)
		}
	}
}

// isStuck reports whether the handler has worked on its present batch for too long.
func (h *handler) isStuck(now time.Time) bool {
	began := h.busy.Load()
	return began != 0 && now.Sub(time.Unix(0, began)) >= handlerStuck
}
