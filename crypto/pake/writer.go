package pake

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/gcmchain"
)

var (
	errWriteClosed = fmt.Errorf("pake: write after CloseWrite: %w", net.ErrClosed)
	errIncomplete  = errors.New("pake: CloseWrite after a failed Write; write the rest of the data, or call Close")
)

// A writer is the sending half of a Conn.
type writer struct {
	conn     net.Conn
	gate     gate
	flushing sync.WaitGroup // the goroutine that finishes a batch after a timeout

	mu    sync.Mutex
	ended bool // the close record has been sealed

	// incomplete means that the latest write has failed. An attacker can make a write time out by
	// delaying packets, and a close record would then pass the truncated stream off as complete.
	incomplete bool

	// The handshake and the flushing goroutine set these fields while they hold the gate. At other
	// times mu guards them, until finish takes them over.
	chain *gcmchain.Chain
	err   error // returned by all further writes
}

func (w *writer) write(p []byte) (n int, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ended {
		return 0, errWriteClosed
	}
	if len(p) == 0 {
		return 0, w.ready()
	}

	defer func() { w.incomplete = err != nil }()
	for batch := range slices.Chunk(p, batchRecords*maxPayload) {
		if err := w.ready(); err != nil {
			return n, err
		}
		if err := w.send(batch); err != nil {
			return n, err
		}
		n += len(batch)
	}
	return n, nil
}

// closeWrite sends the close record, and waits until the underlying connection has accepted it.
func (w *writer) closeWrite() error {
	w.mu.Lock()
	defer w.mu.Unlock()

	if err := w.ready(); err != nil || w.ended {
		return err
	}
	if w.incomplete {
		return errIncomplete
	}

	w.ended = true
	if err := w.send(nil); err != nil {
		return err
	}
	return w.ready()
}

// finish sends whatever the peer still needs for a clean end, regardless of the deadline. The gate must
// be closed. It returns an error if data that Write had accepted could not be sent.
func (w *writer) finish() error {
	// The lock waits for the current call. Later calls fail at the gate, and must not wait for the peer.
	w.mu.Lock()
	incomplete, ended := w.incomplete, w.ended
	w.mu.Unlock()
	if incomplete {
		return nil
	}

	w.flushing.Wait()
	if ended {
		return nil
	}
	if w.err != nil {
		return w.err
	}

	// The peer may have closed first, so a failure of this write is normal. Close detects a timeout
	// with its own timer.
	_ = w.conn.SetWriteDeadline(time.Time{})
	_, _ = w.conn.Write(appendRecord(nil, w.chain, nil))
	return nil
}

// ready waits until the next batch may be sealed.
func (w *writer) ready() error {
	if err := w.gate.wait(); err != nil {
		return err
	}
	return w.err
}

// send seals and writes one batch, or the close record if data is empty.
//
// Sealed records cannot be taken back: the peer may have received a part of them, and their nonces
// must not be used again. If the deadline passes, they therefore count as written, like data in a
// socket's buffer, and a goroutine writes the rest. Any other timeout is permanent.
func (w *writer) send(data []byte) error {
	buf := buffers.Get().(*buffer)
	records := buf[:0]
	for payload := range slices.Chunk(data, maxPayload) {
		records = appendRecord(records, w.chain, payload)
	}
	if len(data) == 0 {
		records = appendRecord(records, w.chain, nil)
	}

	n, err := w.conn.Write(records)
	switch {
	case err == nil:
	case w.gate.isClosed():
		w.err = net.ErrClosed
	case w.gate.caused(err):
		w.flush(buf, records[n:])
		return nil
	default:
		w.err = permanent(err)
	}

	buffers.Put(buf)
	return w.err
}

// flush writes rest, which is a part of buf, in the background and without a deadline.
func (w *writer) flush(buf *buffer, rest []byte) {
	w.gate.hold()
	w.flushing.Go(func() {
		defer w.gate.release()
		defer buffers.Put(buf)

		_, err := w.conn.Write(rest)
		w.err = permanent(err)
	})
}
