package pake

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"github.com/overweave/overweave/crypto"
	"github.com/overweave/overweave/internal/base/gcmchain"
)

// idleBufferSize is the initial size of the buffer in which a connection waits for its next record. It
// holds the 4 KiB that a bufio.Writer sends at a time.
const idleBufferSize = 4096 + recordOverhead

var errTruncated = fmt.Errorf("pake: read: connection ended without an authenticated close: %w", io.ErrUnexpectedEOF)

// A reader is the receiving half of a Conn.
type reader struct {
	conn  net.Conn
	abort func() // closes conn
	gate  gate

	// The handshake sets chain or err while it holds the gate. Afterwards mu guards these fields.
	mu    sync.Mutex
	chain *gcmchain.Chain
	err   error   // returned by all further reads; io.EOF after the close record
	plain []byte  // decrypted, but not yet returned
	raw   []byte  // received, but not yet decrypted
	large *buffer // if not nil, plain and raw are in this buffer instead of idle
	idle  []byte
}

func (r *reader) read(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := r.gate.wait(); err != nil {
		return 0, err
	}

	for {
		n := r.decrypt(p)
		r.releaseBuffer()

		// An error that follows some data is left for the next call.
		if n > 0 {
			return n, nil
		}
		if r.err != nil || len(p) == 0 {
			return 0, r.err
		}

		if err := r.fill(); err != nil {
			return 0, err
		}
	}
}

// decrypt fills p from the complete records that have been received, and returns the number of bytes.
func (r *reader) decrypt(p []byte) int {
	n := r.copyPlain(p)
	for n < len(p) && r.err == nil {
		size := payloadSize(r.raw)
		if size > maxPayload {
			r.fail(fmt.Errorf("pake: read record of %d bytes: %w", size, crypto.ErrOpen))
			break
		}
		if len(r.raw) < size+recordOverhead {
			break
		}
		header, sealed := r.raw[:headerSize], r.raw[headerSize:size+recordOverhead]
		r.raw = r.raw[size+recordOverhead:]

		// Decrypting directly into p saves a copy. A payload that does not fit is decrypted in place.
		fits := size <= len(p)-n
		dst := sealed[:0]
		if fits {
			dst = p[n:n]
		}

		payload, err := r.chain.Open(dst, sealed, header)
		switch {
		case err != nil:
			r.fail(fmt.Errorf("pake: read: %w", err))
		case size == 0:
			r.err = io.EOF
		case fits:
			n += size
		default:
			r.plain = payload
			n += r.copyPlain(p[n:])
		}
	}
	return n
}

func (r *reader) copyPlain(p []byte) int {
	n := copy(p, r.plain)
	r.plain = r.plain[n:]
	return n
}

// fill reads once from the underlying connection. The caller must have consumed r.plain and all
// complete records. After a timeout, the incomplete record stays in r.raw for the next call.
func (r *reader) fill() error {
	// A record that exceeds the idle buffer needs a second system call, which slows a round trip by a
	// tenth. A peer that has sent such a record will probably send more of them.
	if payloadSize(r.raw)+recordOverhead > len(r.idle) {
		r.idle = make([]byte, maxPayload+recordOverhead)
	}

	// The rest of an incomplete record is on its way, so the connection is not idle.
	if r.large == nil && len(r.raw) > 0 {
		r.large = buffers.Get().(*buffer)
	}
	buf := r.idle
	if r.large != nil {
		buf = r.large[:]
	}

	have := copy(buf, r.raw)
	n, err := r.conn.Read(buf[have:])
	r.raw = buf[:have+n]

	switch {
	case n > 0 || err == nil:
		return nil // an error that came with data occurs again in the next read
	case r.gate.isClosed():
		return net.ErrClosed
	case errors.Is(err, os.ErrDeadlineExceeded), r.gate.caused(err):
		return err
	case errors.Is(err, io.EOF):
		r.fail(errTruncated)
	default:
		r.fail(permanent(err))
	}
	return r.err
}

// releaseBuffer returns the large buffer to the pool if it is empty.
func (r *reader) releaseBuffer() {
	if r.large == nil || len(r.plain) > 0 || len(r.raw) > 0 {
		return
	}

	buffers.Put(r.large)
	r.large = nil
	r.plain = nil
	r.raw = nil
}

// fail ends both directions, so that the peer learns of the failure and does not read a clean end.
func (r *reader) fail(err error) {
	r.err = err
	r.abort()
}

// discard drops all input until the underlying connection is closed. The gate must be closed.
func (r *reader) discard() {
	// The lock waits for the current call. Later calls fail at the gate, and must not wait for the peer.
	r.mu.Lock()
	err := r.conn.SetReadDeadline(time.Time{})
	r.mu.Unlock()

	for err == nil {
		_, err = r.conn.Read(r.idle)
	}
}
