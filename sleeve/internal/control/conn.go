package control

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"time"

	"github.com/overweave/overweave/crypto"
)

// maxQueued is the number of messages that may wait to be written. A link sends only a few, so a full
// queue means that the peer has stopped reading.
const maxQueued = 64

// keepAlive is the longest time without a write. A link that works has nothing to say on its stream, but
// proxies and load balancers close a stream that has carried no data, typically after 30 to 60 seconds.
// They do not count TCP keep-alive probes as data.
const keepAlive = 10 * time.Second

// A Conn carries encrypted control messages, each a tag and a payload.
type Conn struct {
	rw     io.ReadWriter
	sealer *crypto.StreamSealer // used only by WriteLoop
	opener *crypto.StreamOpener // used only by ReadLoop
	queue  chan []byte
}

func newConn(rw io.ReadWriter, key crypto.Key, outbound bool) *Conn {
	return &Conn{
		rw:     rw,
		sealer: crypto.NewStreamSealer(key, outbound),
		opener: crypto.NewStreamOpener(key, !outbound),
		queue:  make(chan []byte, maxQueued),
	}
}

// Send queues a message for WriteLoop. It does not block, and is safe for concurrent use.
func (c *Conn) Send(tag byte, payload []byte) error {
	select {
	case c.queue <- append([]byte{tag}, payload...):
		return nil
	default:
		return errors.New("the peer does not read control messages")
	}
}

// WriteLoop writes queued messages until a write fails or ctx is done. It always returns an error.
// While the queue is idle, it writes empty messages, which ReadLoop ignores.
func (c *Conn) WriteLoop(ctx context.Context) error {
	for {
		var message []byte
		select {
		case <-ctx.Done():
			return ctx.Err()
		case message = <-c.queue:
		case <-time.After(keepAlive):
		}
		if err := writeRecord(c.rw, c.sealer.Seal(nil, message)); err != nil {
			return fmt.Errorf("write control message: %w", err)
		}
	}
}

// ReadLoop passes received messages to handle until a read fails. It always returns an error.
func (c *Conn) ReadLoop(handle func(tag byte, payload []byte)) error {
	for {
		message, err := readRecord(c.rw)
		if err == nil {
			message, err = c.opener.Open(nil, message)
		}
		if err != nil {
			return fmt.Errorf("read control message: %w", err)
		}
		if len(message) > 0 {
			handle(message[0], message[1:])
		}
	}
}

// writeRecord writes a 16-bit length, followed by that many bytes.
func writeRecord(w io.Writer, record []byte) error {
	if len(record) > math.MaxUint16 {
		return fmt.Errorf("record of %d bytes is too long", len(record))
	}
	_, err := w.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(record))), record...))
	return err
}

func readRecord(r io.Reader) ([]byte, error) {
	var length [2]byte
	if _, err := io.ReadFull(r, length[:]); err != nil {
		return nil, err
	}
	record := make([]byte, binary.BigEndian.Uint16(length[:]))
	_, err := io.ReadFull(r, record)
	return record, err
}
