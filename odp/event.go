package odp

import (
	"context"
	"errors"
	"net"
	"os"
	"sync/atomic"
	"syscall"
	"time"
)

// Change is the kind of change that an [Event] reports.
type Change uint8

// Kinds of change. Before Linux 4.20, modified datapaths and vports are reported as Created.
const (
	Created Change = cmdNew
	Deleted Change = cmdDel
	Changed Change = cmdSet
)

// String names the change.
func (c Change) String() string {
	switch c {
	case Created:
		return "created"
	case Deleted:
		return "deleted"
	case Changed:
		return "changed"
	}
	return "?"
}

// Event reports a change made by any process, including the calling process. Exactly one of
// Datapath, Vport and Flow is set. The kernel sends no events for vports and flows that are deleted
// along with their datapath, or for flows deleted by [Conn.FlushFlows].
type Event struct {
	Change   Change
	Index    Index // the datapath that changed, or whose object changed
	Datapath *Datapath
	Vport    *Vport
	Flow     *Flow
}

// Topics select the notifications that an [EventReader] receives.
type Topics uint8

// Topics. FlowEvents can be expensive: the kernel sends a message for every change of a flow.
const (
	DatapathEvents Topics = 1 << iota
	VportEvents
	FlowEvents
)

// EventReader receives notifications. Read must not be called concurrently.
type EventReader struct {
	sock     Socket
	families families
	bufs     [][]byte
	lens     []int
	queue    []Event
	behind   bool // events were lost, and the queue has not been emptied since
	closed   atomic.Bool
}

// Subscribe returns a reader for change notifications. To avoid missing a change, subscribe before
// listing the objects.
func (c *Conn) Subscribe(topics Topics) (*EventReader, error) {
	sock, err := c.dial(SocketOptions{Protocol: ProtocolGeneric, ReceiveBuffer: c.cfg.ReceiveBuffer})
	if err != nil {
		return nil, opError("open a notification socket", err)
	}
	for _, g := range [...]struct {
		topic  Topics
		family family
	}{{DatapathEvents, c.families.datapath}, {VportEvents, c.families.vport}, {FlowEvents, c.families.flow}} {
		if topics&g.topic == 0 {
			continue
		}
		if err := sock.Join(g.family.group); err != nil {
			return nil, errors.Join(opError("subscribe to "+g.family.name, err), sock.Close())
		}
	}
	r := &EventReader{sock: sock, families: c.families, lens: make([]int, receiveCount)}
	for range receiveCount {
		r.bufs = append(r.bufs, make([]byte, receiveSize))
	}
	return r, nil
}

// Close closes the reader. A Read in progress returns net.ErrClosed. Close is idempotent.
func (r *EventReader) Close() error {
	if r.closed.Swap(true) {
		return nil
	}
	return r.sock.Close()
}

// Read waits for the next event. If it returns [ErrEventsLost], list the objects again and keep
// reading. Every change made after Read returns is reported, either as an event or by another
// ErrEventsLost.
func (r *EventReader) Read(ctx context.Context) (Event, error) {
	if len(r.queue) == 0 {
		if err := r.fill(ctx); err != nil {
			return Event{}, err
		}
	}
	e := r.queue[0]
	r.queue = r.queue[1:]
	return e, nil
}

func (r *EventReader) fill(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if r.closed.Load() {
		return net.ErrClosed
	}
	if err := r.sock.SetDeadline(time.Time{}); err != nil {
		return opError("read notifications", err)
	}
	defer interruptOn(ctx, r.sock)()
	r.queue = r.queue[:0]
	for len(r.queue) == 0 && ctx.Err() == nil {
		if r.behind {
			r.behind = !drain(r.sock, r.bufs, r.lens)
			return ErrEventsLost
		}
		n, err := r.sock.Receive(r.bufs, r.lens)
		switch {
		case r.closed.Load():
			return net.ErrClosed
		case errors.Is(err, syscall.ENOBUFS):
			r.behind = true
			continue
		case errors.Is(err, os.ErrDeadlineExceeded) && ctx.Err() != nil:
			return ctx.Err()
		case err != nil:
			return opError("read notifications", err)
		}
		for i := range n {
			if _, err := eachMessage(r.bufs[i], r.lens[i], r.add); err != nil {
				return errors.Join(ErrEventsLost, err)
			}
		}
	}
	if len(r.queue) == 0 {
		return ctx.Err()
	}
	return nil
}

// add decodes a notification into the queue.
func (r *EventReader) add(m message) (bool, error) {
	cmd, dp, attrs, err := m.ovs()
	if err != nil {
		return false, err
	}
	e := Event{Change: Change(cmd), Index: dp}
	switch m.typ {
	case r.families.datapath.id:
		d, derr := decodeDatapath(dp, attrs)
		e.Datapath, err = &d, derr
	case r.families.vport.id:
		v, verr := decodeVport(dp, attrs)
		e.Vport, err = &v, verr
	case r.families.flow.id:
		f, ferr := decodeFlow(append([]byte(nil), attrs...))
		e.Flow, err = &f, ferr
	default:
		return false, nil
	}
	if err == nil {
		r.queue = append(r.queue, e)
	}
	return false, err
}
