package flowlog

import (
	"errors"
	"fmt"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/base/mmsg"
	"github.com/overweave/overweave/internal/kernel/conntrack"
)

const (
	// eventBuffer is the size of the socket buffer for events. The kernel's garbage collector
	// destroys expired entries in bursts, and each event takes about 1 KiB. The memory is used only
	// while events are queued.
	eventBuffer = 32 << 20
	eventBatch  = 64
	eventSize   = 2048 // far more than the attributes of one entry
	maxBatches  = 1024 // read at a time, so that a flood of events cannot prevent scans
)

// A reader passes the kernel's connection tracking table and its events to a tracker.
type reader struct {
	tracker *tracker
	events  int // a socket that receives destroy events
	headers [eventBatch]mmsg.Header
	vectors [eventBatch]unix.Iovec
	buffers [eventBatch][eventSize]byte
}

func openReader(t *tracker) (*reader, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_NETFILTER)
	if err != nil {
		return nil, fmt.Errorf("subscribe to conntrack events: %w", err)
	}
	if err := unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: 1 << (unix.NFNLGRP_CONNTRACK_DESTROY - 1)}); err != nil {
		return nil, fmt.Errorf("subscribe to conntrack events: %w", errors.Join(err, unix.Close(fd)))
	}
	if unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, eventBuffer) != nil {
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, eventBuffer) // in a user namespace, net.core.rmem_max applies
	}
	c := &reader{tracker: t, events: fd}
	for i := range c.headers {
		c.vectors[i].Base = &c.buffers[i][0]
		c.vectors[i].SetLen(eventSize)
		c.headers[i].Msg.Iov = &c.vectors[i]
		c.headers[i].Msg.SetIovlen(1)
	}
	return c, nil
}

func (c *reader) close() { _ = unix.Close(c.events) }

// readEvents handles the queued events.
func (c *reader) readEvents() {
	for range maxBatches {
		n, errno := mmsg.Receive(uintptr(c.events), c.headers[:])
		if errno == unix.ENOBUFS { // see dropped
			continue
		}
		now := time.Now()
		for i := range n {
			event := c.buffers[i][:c.headers[i].Len]
			if e, ok := conntrack.Parse(event[min(unix.NLMSG_HDRLEN, len(event)):]); ok && e.Counted {
				c.tracker.destroy(&e, now)
			}
		}
		if n == 0 {
			return
		}
	}
}

// dropped returns the number of events that did not fit into the socket buffer.
func (c *reader) dropped() uint64 {
	var info [unix.SK_MEMINFO_VARS]uint32
	size := uint32(unsafe.Sizeof(info))
	_, _, _ = unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(c.events), unix.SOL_SOCKET, unix.SO_MEMINFO,
		uintptr(unsafe.Pointer(&info)), uintptr(unsafe.Pointer(&size)), 0) // Linux 4.12 and later support it
	return uint64(info[unix.SK_MEMINFO_DROPS])
}

// scan reads the entries of both address families.
func (c *reader) scan() error {
	c.readEvents()
	c.tracker.beginScan(time.Now())
	err := conntrack.Dump(0, func(page []conntrack.Entry) {
		for i := range page {
			if page[i].Counted {
				c.tracker.scanned(&page[i])
			}
		}
		c.readEvents() // a dump destroys the expired entries that it finds
	})
	if err != nil {
		return err
	}
	c.tracker.endScan()
	return nil
}
