package nlwatch

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

const (
	// socketBuffer absorbs bursts such as the reload of a large firewall. The kernel uses the memory
	// only while notifications are queued.
	socketBuffer = 4 << 20
	// datagramSize is far more than the page or two that the kernel uses for a notification.
	datagramSize = 64 << 10
	// maxDatagrams bounds a batch, so that a flood of notifications cannot block the subscriber.
	maxDatagrams = 4096
)

// Config selects the notifications.
type Config struct {
	// Protocol is the netlink protocol, such as unix.NETLINK_ROUTE.
	Protocol int
	// Groups are multicast groups, such as unix.RTNLGRP_LINK.
	Groups []uint32
	// NetNS is a file descriptor for the network namespace. Zero selects the calling thread's
	// namespace.
	NetNS int
	// AllNamespaces adds the notifications of all namespaces that have an ID in this namespace. It
	// requires CAP_NET_BROADCAST.
	AllNamespaces bool
}

// A Message is a notification.
type Message struct {
	Type uint16
	// Port is the netlink port ID of the socket that caused the change, if the kernel reports it.
	Port uint32
	// NetNSID is the ID of the namespace that changed, or -1 for the subscriber's own namespace.
	NetNSID int
	Data    []byte
}

// A Batch holds the notifications that were queued.
type Batch struct {
	Messages []Message
	// Lost reports that notifications are missing, so anything may have changed. Messages is empty.
	Lost bool
}

// Notify calls changed once it has subscribed, after notifications that match, and after notifications
// were lost. It returns nil when ctx is canceled.
func Notify(ctx context.Context, c Config, match func(Message) bool, changed func()) error {
	w, err := Open(c)
	if err != nil {
		return err
	}
	changed()
	return w.Run(ctx, func(b Batch) {
		if b.Lost || slices.ContainsFunc(b.Messages, match) {
			changed()
		}
	})
}

// A Watcher is a subscription. Only Close may be called concurrently with other methods.
type Watcher struct {
	conn          *netlink.Conn
	raw           syscall.RawConn
	data, control []byte
	unfinished    bool // the last reading stopped before the queue was empty
	overflowed    bool // and notifications were lost since the queue was last empty
}

// Open subscribes to notifications.
func Open(c Config) (_ *Watcher, err error) {
	conn, err := netlink.Dial(c.Protocol, &netlink.Config{NetNS: c.NetNS})
	if err != nil {
		return nil, fmt.Errorf("subscribe to netlink notifications: %w", err)
	}
	w := &Watcher{conn: conn, data: make([]byte, datagramSize), control: make([]byte, unix.CmsgSpace(4))}
	w.raw, err = conn.SyscallConn()
	err = errors.Join(err, conn.SetReadBuffer(socketBuffer))
	if c.AllNamespaces {
		err = errors.Join(err, conn.SetOption(netlink.ListenAllNSID, true))
	}
	for _, group := range c.Groups {
		err = errors.Join(err, conn.JoinGroup(group))
	}
	if err != nil {
		return nil, fmt.Errorf("subscribe to netlink notifications: %w", errors.Join(err, conn.Close()))
	}
	return w, nil
}

// Close ends the subscription and unblocks Receive.
func (w *Watcher) Close() error { return w.conn.Close() }

// Run calls handle for each batch until ctx is canceled or the socket fails, and then closes the
// Watcher. It returns nil if ctx was canceled.
func (w *Watcher) Run(ctx context.Context, handle func(Batch)) error {
	defer w.Close()
	for {
		b, err := w.Receive(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		handle(b)
	}
}

// Receive waits for notifications. It returns an error when ctx is done.
func (w *Watcher) Receive(ctx context.Context) (b Batch, err error) {
	var readErr error
	if err = w.conn.SetReadDeadline(time.Time{}); err == nil {
		interrupted := make(chan struct{})
		stop := context.AfterFunc(ctx, func() {
			defer close(interrupted)
			_ = w.conn.SetReadDeadline(time.Unix(1, 0)) // fails only after Close, which also ends the read
		})
		defer func() {
			if !stop() {
				<-interrupted // otherwise it could interrupt the next call
			}
		}()
		err = w.raw.Read(func(fd uintptr) bool {
			b, readErr = w.read(int(fd))
			return readErr != nil || w.unfinished || b.Lost || len(b.Messages) > 0
		})
	}
	if err = errors.Join(err, readErr); err != nil {
		return Batch{}, fmt.Errorf("receive netlink notifications: %w", err)
	}
	return b, nil
}

// Drain returns the queued notifications without waiting. The kernel queues a notification before it
// acknowledges the request that caused it, so a cache that calls Drain before each use never misses
// a completed change. Drain reports an error of the socket as a loss.
func (w *Watcher) Drain() (b Batch) {
	var readErr error
	err := w.raw.Control(func(fd uintptr) { b, readErr = w.read(int(fd)) })
	if err != nil || readErr != nil || w.unfinished {
		return Batch{Lost: true}
	}
	return b
}

// read empties the queue. After an overflow the kernel drops further notifications silently until
// the queue is empty, so every batch up to that point reports a loss.
func (w *Watcher) read(fd int) (b Batch, err error) {
	b.Lost, w.unfinished = w.overflowed, true
	for range maxDatagrams {
		n, controlSize, flags, from, err := unix.Recvmsg(fd, w.data, w.control, unix.MSG_DONTWAIT)
		switch sender, _ := from.(*unix.SockaddrNetlink); {
		case errors.Is(err, unix.EAGAIN):
			w.unfinished, w.overflowed = false, false
			return b, nil
		case errors.Is(err, unix.ENOBUFS), err == nil && flags&unix.MSG_TRUNC != 0:
			b, w.overflowed = Batch{Lost: true}, true
		case err != nil:
			return b, err
		case !b.Lost && sender != nil && sender.Pid == 0: // other senders are processes, not the kernel
			b.add(slices.Clone(w.data[:n]), w.control[:controlSize])
		}
	}
	return b, nil
}

// add appends the messages of a datagram.
func (b *Batch) add(datagram, control []byte) {
	id := -1
	if len(control) >= unix.CmsgLen(4) {
		id = int(int32(binary.NativeEndian.Uint32(control[unix.CmsgLen(0):])))
	}
	// The parser expects padding after the last message, which some subsystems omit.
	list, err := syscall.ParseNetlinkMessage(append(datagram, make([]byte, -len(datagram)&3)...))
	if err != nil {
		*b = Batch{Lost: true}
	}
	for _, m := range list {
		b.Messages = append(b.Messages, Message{Type: m.Header.Type, Port: m.Header.Pid, NetNSID: id, Data: m.Data})
	}
}
