package nft

import (
	"context"
	"errors"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
	"github.com/overweave/overweave/internal/kernel/nlwatch"
)

// Generation returns a number that the kernel increments with each transaction in a network namespace.
// Comparing it is far cheaper than reading a table. netns is as in [Do].
func Generation(netns int) (generation uint32, err error) {
	c := conn{netns: netns}
	defer c.close()
	err = c.do(func(*nftables.Conn) (err error) {
		generation, err = c.generation()
		return err
	})
	return generation, err
}

func (c *conn) generation() (generation uint32, err error) {
	replies, err := nlmsg.Request(c.socket, unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_GETGEN, 0, make([]byte, headerSize))
	for _, m := range replies {
		generation = generationIn(m.Data)
	}
	return generation, err
}

func generationIn(payload []byte) uint32 {
	return uint32(nlmsg.After(headerSize, payload).Get(unix.NFTA_GEN_ID).Number())
}

// ParseCommit decodes the notification that follows the changes of a transaction, and returns the new [Generation].
func ParseCommit(m nlwatch.Message) (generation uint32, ok bool) {
	if m.Type&0xff != unix.NFT_MSG_NEWGEN {
		return 0, false
	}
	return generationIn(m.Data), true
}

const headerSize = 4 // struct nfgenmsg

// A Change is a notification about a table or about an object in it.
type Change struct {
	Kind   int // such as unix.NFT_MSG_DELRULE
	Family nftables.TableFamily
	Table  string
	Data   []byte // the netlink attributes
	port   uint32
}

// Watch calls changed once it has subscribed, after changes of the ruleset that match, and after
// notifications were lost. It returns nil when ctx is canceled, and [ErrMissing] if the kernel has no
// netfilter sockets.
func Watch(ctx context.Context, netns int, match func(Change) bool, changed func()) error {
	subscription := nlwatch.Config{Protocol: unix.NETLINK_NETFILTER, Groups: []uint32{unix.NFNLGRP_NFTABLES}, NetNS: netns}
	err := nlwatch.Notify(ctx, subscription, func(m nlwatch.Message) bool { c, ok := ParseChange(m); return ok && match(c) }, changed)
	if errors.Is(err, unix.EPROTONOSUPPORT) {
		return ErrMissing
	}
	return err
}

// ParseChange decodes a notification. It returns false if the notification is not about a table.
func ParseChange(m nlwatch.Message) (c Change, ok bool) {
	if len(m.Data) < headerSize || m.Type&0xff == unix.NFT_MSG_NEWGEN {
		return c, false
	}
	c = Change{Kind: int(m.Type & 0xff), Family: nftables.TableFamily(m.Data[0]), Data: m.Data[headerSize:], port: m.Port}
	c.Table = nlmsg.Value(c.Data).Get(unix.NFTA_TABLE_NAME).Text() // every kind of object has its table in attribute 1
	return c, c.Table != ""
}

// Watch calls changed once it has subscribed, and whenever another program may have changed the
// table. The caller should then call Check. Watch returns nil when ctx is canceled, and must not run
// twice at the same time.
func (t *Table) Watch(ctx context.Context, changed func()) error {
	// The connection stays open meanwhile, because its port ID identifies our own changes.
	setWatching := func(on bool) {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.touched.Store(true)
		t.watching = on
		if !on {
			t.conn.close()
		}
	}
	setWatching(true)
	defer setWatching(false)
	defer t.subscribed.Store(false)

	foreign := func(c Change) bool {
		own := c.port != 0 && (c.port == t.conn.port.Load() || t.group.hasPort(c.port))
		return c.Family == t.id.Family && c.Table == t.id.Name && !own
	}
	return Watch(ctx, t.conn.netns, foreign, func() {
		t.touched.Store(true)
		t.subscribed.Store(true)
		changed()
	})
}
