// Package udpsplit finds the MAC addresses on a bridge to which UDP datagrams may be sent as one GSO frame.
//
// A joined frame crosses the bridge and the firewall faster than its datagrams would. But a packet
// socket reads it as one long datagram, so the kernel must split the frame before it reaches a workload.
// The kernel does so if the offload tx-udp-segmentation is off on the workload's port.
//
// The same offload speeds up programs that exchange GSO frames via the kernel, such as QUIC servers.
// It is therefore turned off only when the first burst for a port arrives, and only on the veth pairs
// that a daemon has created for the bridge.
package udpsplit

import (
	"context"
	"log/slog"
	"net"
	"time"

	"github.com/overweave/overweave/internal/engine/cowmap"
)

const (
	// lifetime bounds how long a result is used. An address can move to another port without a
	// change of any device.
	lifetime = time.Second

	// maxEntries bounds the lookups in one lifetime, because the senders choose the addresses.
	maxEntries = 256
)

// MAC is an Ethernet address.
type MAC [6]byte

// A Table caches which addresses are behind a port that splits GSO frames. It asks the kernel only
// about addresses that receive bursts, and does no work while there are none. It is safe for
// concurrent use.
type Table struct {
	lookup  func(MAC) bool
	entries cowmap.Map[MAC, bool]
	wanted  chan MAC
	stale   chan struct{}
}

// NewTable returns an empty table for a bridge.
func NewTable(bridge string, log *slog.Logger) *Table {
	return newTable(func(mac MAC) bool {
		splits, err := prepare(bridge, mac)
		if err != nil {
			log.Debug("UDP datagrams are not joined", "mac", net.HardwareAddr(mac[:]).String(), "err", err)
		}
		return splits
	})
}

func newTable(lookup func(MAC) bool) *Table {
	return &Table{
		lookup: lookup,
		wanted: make(chan MAC, 1),
		stale:  make(chan struct{}, 1),
	}
}

// Splits reports whether the kernel is known to split the UDP GSO frames for an address. It never
// blocks. If it does not know the address, it returns false, and [Table.Run] looks the address up.
func (t *Table) Splits(mac MAC) bool {
	splits, known := t.entries.All()[mac]
	if known {
		return splits
	}

	select {
	case t.wanted <- mac:
	default: // the next datagram asks again
	}
	return false
}

// Invalidate tells the table that a network device has changed. It never blocks.
func (t *Table) Invalidate() {
	select {
	case t.stale <- struct{}{}:
	default:
	}
}

// Run maintains the table until ctx ends.
func (t *Table) Run(ctx context.Context) {
	for {
		select {
		case mac := <-t.wanted:
			t.fill(ctx, mac)
			t.entries.Update(func(m map[MAC]bool) { clear(m) })
		case <-t.stale: // the table is empty
		case <-ctx.Done():
			return
		}
	}
}

// fill adds an address and the addresses that are wanted later. It returns when the entries can no
// longer be trusted.
func (t *Table) fill(ctx context.Context, first MAC) {
	expired := time.After(lifetime)
	t.add(first)

	for {
		wanted := t.wanted
		if len(t.entries.All()) >= maxEntries {
			wanted = nil
		}

		select {
		case mac := <-wanted:
			t.add(mac)
		case <-t.stale:
			return
		case <-expired:
			return
		case <-ctx.Done():
			return
		}
	}
}

func (t *Table) add(mac MAC) {
	if _, known := t.entries.All()[mac]; known {
		return
	}

	splits := t.lookup(mac)
	t.entries.Update(func(m map[MAC]bool) { m[mac] = splits })
}
