package odp

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/overweave/overweave/odp/internal/nla"
)

// UpcallKind is the reason for an upcall.
type UpcallKind uint8

// Kinds of upcalls.
const (
	MissUpcall   UpcallKind = cmdMiss   // no flow matched the packet
	ActionUpcall UpcallKind = cmdAction // a Userspace action sent the packet
)

// Upcall is a packet that the datapath passed to user space. The kernel keeps no copy: to forward the packet, call
// [Conn.Execute]. The slices alias the reader's buffers, and are valid until the next Read.
type Upcall struct {
	Datapath Index
	Kind     UpcallKind
	Packet   []byte // the frame, with its VLAN tag
	Key      KeyData
	Actions  ActionData // ActionUpcall: actions of the flow, if requested
	Userdata []byte     // ActionUpcall: data of the action
	Tunnel   []byte     // ActionUpcall: tunnel of the egress port, if requested; see EgressTunnel
	Hash     uint64     // pass to Execute; 0 if absent; since Linux 5.5
	Len      uint32     // original length of a truncated packet, else 0
	MRU      uint16     // size of the largest fragment of a reassembled packet, else 0
}

// EgressTunnel decodes the tunnel of the egress port. ok is false if the [Userspace] action did not request it.
func (u *Upcall) EgressTunnel() (t Tunnel, ok bool, err error) {
	if u.Tunnel == nil {
		return t, false, nil
	}
	err = t.decode(u.Tunnel)
	return t, err == nil, err
}

// decode decodes a message. It ignores unknown attributes.
func (u *Upcall) decode(m message) error {
	cmd, dp, attrs, err := m.ovs()
	if err != nil {
		return err
	}
	*u = Upcall{Datapath: dp, Kind: UpcallKind(cmd)}
	it := nla.Iterate(attrs)
	for it.Next() {
		switch typ, d := it.Type(), it.Data(); {
		case typ == pktPacket:
			u.Packet = d
		case typ == pktKey:
			u.Key = d
		case typ == pktActions:
			u.Actions = d
		case typ == pktUserdata:
			u.Userdata = d
		case typ == pktEgressTun:
			u.Tunnel = d
		case typ == pktHash && len(d) == 8:
			u.Hash = he64(d)
		case typ == pktOrigLen && len(d) == 4:
			u.Len = he32(d)
		case typ == pktMRU && len(d) == 2:
			u.MRU = he16(d)
		}
	}
	if it.Err() != nil {
		return &DecodeError{What: "upcall", Reason: it.Err().Error()}
	}
	if u.Packet == nil || u.Key == nil {
		return &DecodeError{What: "upcall", Reason: "no packet or no key"}
	}
	return nil
}

// UpcallConfig configures [Conn.OpenUpcalls]. Its zero value is ready to use.
type UpcallConfig struct {
	// Batch is the largest number of upcalls that one Read returns, at most 64; 0 means 64. Each needs 68 KiB of memory.
	Batch int
	// ReceiveBuffer is the number of bytes that the kernel may queue; 0 means Config.ReceiveBuffer.
	ReceiveBuffer int
	// KeepQueueing makes the kernel continue to queue upcalls after an overflow, but overflows are
	// then missing from [ReaderStats]. By default the kernel stops queueing until the queue has
	// drained. DatapathStats counts the lost packets either way.
	KeepQueueing bool
}

// UpcallReader receives upcalls from a socket of its own. Assign its PID to vports ([VportSpec], [Conn.SetUpcallPIDs]), to CPUs
// ([Conn.SetFeatures] with PerCPU) or to [Userspace] actions. Read must not be called concurrently: open one reader for each
// goroutine.
type UpcallReader struct {
	sock   Socket
	packet uint16
	bufs   [][]byte
	lens   []int

	mu     sync.Mutex
	ctx    context.Context // of the last Read; disarm belongs to it
	disarm func()

	closed   atomic.Bool
	received atomic.Uint64
	overruns atomic.Uint64
	dropped  atomic.Uint64
}

// ReaderStats holds the counters of an [UpcallReader].
type ReaderStats struct {
	Received uint64 // upcalls returned by Read
	Overruns uint64 // number of queue overflows; DatapathStats counts the lost packets
	Dropped  uint64 // malformed or truncated datagrams
}

// OpenUpcalls opens a new socket for upcalls in the Conn's network namespace. The reader receives
// nothing until its PID is assigned; see [UpcallReader]. The caller must close the reader.
func (c *Conn) OpenUpcalls(cfg UpcallConfig) (*UpcallReader, error) {
	return c.newUpcallReader(cfg, c.dial)
}

// FileUpcalls is like OpenUpcalls, but returns the socket whose file [UpcallReader.Files] has returned,
// usually in an earlier process. The socket keeps its PID, its queued upcalls, and the options
// ReceiveBuffer and KeepQueueing. FileUpcalls duplicates the file, so the caller must still close it.
func (c *Conn) FileUpcalls(cfg UpcallConfig, files []*os.File) (*UpcallReader, error) {
	return c.newUpcallReader(cfg, func(SocketOptions) (Socket, error) { return fileSocket(files) })
}

func (c *Conn) newUpcallReader(cfg UpcallConfig, dial func(SocketOptions) (Socket, error)) (*UpcallReader, error) {
	if cfg.Batch <= 0 || cfg.Batch > 64 {
		cfg.Batch = 64
	}
	if cfg.ReceiveBuffer <= 0 {
		cfg.ReceiveBuffer = c.cfg.ReceiveBuffer
	}
	sock, err := dial(SocketOptions{Protocol: ProtocolGeneric, ReceiveBuffer: cfg.ReceiveBuffer, Silent: cfg.KeepQueueing})
	if err != nil {
		return nil, opError("open an upcall socket", err)
	}
	r := &UpcallReader{sock: sock, packet: c.families.packet.id, lens: make([]int, cfg.Batch)}
	for range cfg.Batch {
		r.bufs = append(r.bufs, make([]byte, receiveSize))
	}
	return r, nil
}

// PID returns the netlink port ID of the reader's socket. Remove it from vports before Close, since the kernel may assign it to
// another socket.
func (r *UpcallReader) PID() uint32 { return r.sock.Port() }

// Files returns a duplicate of the socket's descriptor, for [Conn.FileUpcalls]. While the file is open, the
// kernel queues upcalls for the PID, even after Close. The error wraps [errors.ErrUnsupported] unless the
// socket leads to the kernel.
func (r *UpcallReader) Files() ([]*os.File, error) { return socketFiles(r.sock) }

// Stats returns the counters since the reader was opened. It may be called concurrently with all other methods.
func (r *UpcallReader) Stats() ReaderStats {
	return ReaderStats{Received: r.received.Load(), Overruns: r.overruns.Load(), Dropped: r.dropped.Load()}
}

// Close closes the reader. A Read in progress returns net.ErrClosed. Close is idempotent.
func (r *UpcallReader) Close() error {
	if r.closed.Swap(true) {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.forget() // otherwise the context would keep a reference to the reader
	return r.sock.Close()
}

// Read waits for an upcall, stores as many queued upcalls as fit in ups, and returns their count.
// It does not allocate if it is always called with the same context.
//
// Read returns the context's error, net.ErrClosed after Close, io.ErrShortBuffer if ups is empty,
// or a socket error. Lost and malformed datagrams are counted in [UpcallReader.Stats] rather than
// returned as errors.
func (r *UpcallReader) Read(ctx context.Context, ups []Upcall) (n int, err error) {
	if len(ups) == 0 {
		return 0, opError("read upcalls", io.ErrShortBuffer)
	}
	if err := r.arm(ctx); err != nil {
		return 0, err
	}
	for n == 0 {
		if err := ctx.Err(); err != nil {
			return 0, err
		}
		got, err := r.sock.Receive(r.bufs[:min(len(r.bufs), len(ups))], r.lens)
		switch {
		case err == nil:
		case errors.Is(err, syscall.ENOBUFS):
			r.overruns.Add(1)
			continue
		default:
			return 0, r.cause(ctx, err)
		}
		for i := range got {
			if r.decode(r.bufs[i], r.lens[i], &ups[n]) {
				n++
			} else {
				r.dropped.Add(1)
			}
		}
	}
	r.received.Add(uint64(n))
	return n, nil
}

func (r *UpcallReader) decode(buf []byte, n int, u *Upcall) bool {
	if n > len(buf) {
		return false
	}
	m, _, err := nextMessage(buf[:n])
	return err == nil && m.typ == r.packet && u.decode(m) == nil
}

// arm makes Read return when ctx ends. It does nothing if the previous Read had the same context.
func (r *UpcallReader) arm(ctx context.Context) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed.Load() {
		return net.ErrClosed
	}
	if r.ctx == ctx {
		return nil
	}
	r.forget()
	if err := r.sock.SetDeadline(time.Time{}); err != nil {
		return r.cause(ctx, err)
	}
	r.ctx, r.disarm = ctx, interruptOn(ctx, r.sock)
	return nil
}

// forget reverses arm. The caller holds mu.
func (r *UpcallReader) forget() {
	if r.disarm != nil {
		r.disarm()
	}
	r.ctx, r.disarm = nil, nil
}

func (r *UpcallReader) cause(ctx context.Context, err error) error {
	if r.closed.Load() {
		return net.ErrClosed
	}
	if errors.Is(err, os.ErrDeadlineExceeded) && ctx.Err() != nil {
		return ctx.Err()
	}
	return opError("read upcalls", err)
}
