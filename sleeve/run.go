package sleeve

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/sleeve/internal/link"
	"github.com/overweave/overweave/sleeve/internal/pages"
	v1 "github.com/overweave/overweave/sleeve/internal/v1"
	v2 "github.com/overweave/overweave/sleeve/internal/v2"
)

const (
	readBatch     = 64                    // messages
	maxReadErrors = 100                   // consecutive errors before Run fails
	readBackoff   = 10 * time.Millisecond // added to the pause with each consecutive error
)

// Run receives datagrams for all of [Overlay.Overlays] until ctx is done or the socket fails. With
// [Config.UplinkRate], it also sends their frames.
//
// Run closes the socket, and returns when its goroutines have exited. That ends the links from
// [Overlay.Connect], but not the links from Prepare. The error is nil if ctx is done. Run may be
// called only once.
func (o *Overlay) Run(ctx context.Context) error {
	if err := o.local.Run.Begin(); err != nil {
		return fmt.Errorf("sleeve: %w", err)
	}
	defer close(o.stopped)
	if o.local.Pacer != nil {
		stopPacer := o.local.Pacer.Start()
		defer stopPacer()
	}

	closed := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		_ = o.conn.Close()
		close(closed)
	})
	errs := make([]error, o.conn.Queues())
	var wg sync.WaitGroup
	for queue := range errs {
		wg.Go(func() {
			errs[queue] = newReader(o, queue).run(ctx)
			_ = o.conn.Close() // ends the readers of the other queues
		})
	}
	wg.Wait()
	if !stop() { // the port is free only when this call of Close has returned, too
		<-closed
	}
	if ctx.Err() != nil {
		return nil
	}
	return errors.Join(errs...)
}

// reader receives the datagrams of one queue and hands each to the protocol that it belongs to.
type reader struct {
	overlay  *Overlay
	backlog  *link.Backlog
	messages []Message
	v1       *v1.Receiver
	v2       *v2.Receiver
}

func newReader(o *Overlay, queue int) *reader {
	b := link.NewBacklog(internalSocket(o.conn), queue)
	return &reader{overlay: o, backlog: b, messages: newReadBatch(), v1: o.v1.NewReceiver(b), v2: o.v2.NewReceiver(b)}
}

// newReadBatch returns the messages for one read. Their buffers take 4 MiB together, of which a host
// that is idle or forwards in the kernel uses only a few pages.
func newReadBatch() []Message {
	messages := make([]Message, 0, readBatch)
	for buffer := range slices.Chunk(pages.Alloc(readBatch*MaxDatagram), MaxDatagram) {
		messages = append(messages, Message{Data: buffer})
	}
	return messages
}

// run reads until the socket is closed, or until every read has failed for about 50 seconds. That gives
// a system that is short of memory time to recover.
func (r *reader) run(ctx context.Context) error {
	failures := 0
	for {
		n, err := r.backlog.Read(r.messages)
		switch {
		case errors.Is(err, net.ErrClosed):
			return err
		case err != nil:
			r.overlay.readErrors.Add(1)
			failures++
			if failures == maxReadErrors {
				return fmt.Errorf("sleeve: read: %w", err)
			}
			_ = backoff.Sleep(ctx, time.Duration(failures-1)*readBackoff) // the socket is closed when ctx is done
			continue
		}
		failures = 0
		for i := range r.messages[:n] {
			r.message(&r.messages[i])
		}
		r.v1.Flush()
		r.v2.Flush()
	}
}

// message handles the datagrams of a message.
func (r *reader) message(m *Message) {
	rest := m.Data
	for size := m.Segment; size > 0 && len(rest) > size; rest = rest[size:] {
		r.datagram(m, rest[:size:size])
	}
	r.datagram(m, rest)
}

// datagram passes a datagram to its protocol. A sleeve datagram starts with a peer name, which is a
// unicast MAC address, so its lowest bit is clear. A sleeve2 datagram sets that bit in its first byte.
func (r *reader) datagram(m *Message, b []byte) {
	known := false
	switch {
	case len(b) < peer.NameSize:
		r.overlay.short.Add(1)
		return
	case b[0]&1 != 0:
		r.v2.Arrival = m.Local
		known = r.v2.Datagram(m.Remote, m.Class, b)
	default:
		known = r.v1.Datagram(m.Remote, b)
	}
	if !known {
		r.overlay.unknown.Add(1)
	}
}
