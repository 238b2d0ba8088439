package unicast

import (
	"encoding/binary"
	"io"
	"sync"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/internal/stream"
	"github.com/overweave/overweave/mesh/peer"
)

// A Receiver accepts the streams that the Senders of other peers open for one channel.
type Receiver struct {
	listener *stream.Listener

	mu     sync.Mutex
	latest map[peer.Name]chan struct{} // closed when the peer's latest stream has been read
}

// NewReceiver starts to listen for the streams of a channel.
func NewReceiver(mux *stream.Mux, channel string) (*Receiver, error) {
	l, err := mux.Listen(service(channel))
	if err != nil {
		return nil, err
	}
	return &Receiver{listener: l, latest: map[peer.Name]chan struct{}{}}, nil
}

// Serve passes each message to deliver until the Receiver or the Mux is closed. deliver may retain the message, and
// slows the sender down by blocking. It is called concurrently for different peers.
func (r *Receiver) Serve(deliver func(from peer.Name, msg []byte)) {
	var readers sync.WaitGroup
	defer readers.Wait()
	for {
		nc, err := r.listener.Accept()
		if err != nil {
			return
		}
		conn := nc.(*stream.Conn)
		previous, done := r.takeTurn(conn.Peer())
		readers.Go(func() {
			defer done()
			defer conn.Close()
			if previous != nil {
				<-previous
			}
			for msg, ok := readMessage(conn); ok; msg, ok = readMessage(conn) {
				deliver(conn.Peer(), msg)
			}
		})
	}
}

// Close stops listening and resets the open streams, so that their senders do not lose further messages in them.
func (r *Receiver) Close() { r.listener.Abort() }

// takeTurn queues a stream behind the earlier streams of the same peer. That keeps messages in order,
// and limits each peer to one partly read message.
func (r *Receiver) takeTurn(from peer.Name) (previous <-chan struct{}, done func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	own := make(chan struct{})
	previous, r.latest[from] = r.latest[from], own
	return previous, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		close(own)
		if r.latest[from] == own {
			delete(r.latest, from)
		}
	}
}

// readMessage reads a length and that many bytes. It reports false at the end of the stream, on an error,
// and for an oversized message.
func readMessage(r io.Reader) (msg []byte, ok bool) {
	var header [4]byte
	if _, err := io.ReadFull(r, header[:]); err != nil {
		return nil, false
	}
	size := int64(binary.BigEndian.Uint32(header[:]))
	if size > gossip.MaxMessage {
		return nil, false
	}
	if size <= 512<<10 { // no more than the stream may buffer anyway
		msg = make([]byte, size)
		_, err := io.ReadFull(r, msg)
		return msg, err == nil
	}
	msg, err := io.ReadAll(io.LimitReader(r, size)) // allocates only for data that really arrives
	return msg, err == nil && int64(len(msg)) == size
}
