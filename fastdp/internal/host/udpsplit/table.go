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
	"errors"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/cowmap"
)

const (
	// lifetime bounds how long a result is used. The expiry of an FDB entry has no prompt notification.
	lifetime = time.Second

	// settleTime is the pause after a change, so that a stream of changes causes no stream of lookups.
	settleTime = 20 * time.Millisecond

	// maxEntries bounds the lookups in one lifetime, because the senders choose the addresses.
	maxEntries = 256
)

// MAC is an Ethernet address.
type MAC [6]byte

// A Table caches which addresses are behind a port that splits GSO frames. It asks the kernel only
// about addresses that receive bursts, and does no work without bursts. It is safe for
// concurrent use.
type Table struct {
	kernel  kernel
	log     *slog.Logger
	entries cowmap.Map[MAC, bool]
	wanted  chan MAC
}

// kernel is the part of a Table that depends on the operating system.
type kernel interface {
	// prepare reports whether the frames for an address are split, and arranges that if it may.
	prepare(MAC) (splits bool, err error)
	// watch subscribes to the changes that can affect the results of prepare. The function that it
	// returns waits for the first change or for the end of its context, and then unsubscribes.
	watch() (wait func(context.Context), err error)
}

// NewTable returns an empty table for a bridge.
func NewTable(bridge string, log *slog.Logger) *Table { return newTable(linuxBridge(bridge), log) }

func newTable(k kernel, log *slog.Logger) *Table {
	return &Table{kernel: k, log: log, wanted: make(chan MAC, 1)}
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

// Run maintains the table until ctx ends.
func (t *Table) Run(ctx context.Context) {
	for {
		select {
		case mac := <-t.wanted:
			t.fill(ctx, mac)
		case <-ctx.Done():
			return
		}
	}
}

// fill adds an address and the addresses that are wanted later. It empties the table and returns
// when the entries can no longer be trusted.
func (t *Table) fill(ctx context.Context, first MAC) {
	waitForChange, err := t.kernel.watch()
	if err != nil {
		t.log.Debug("UDP datagrams are not joined", "err", err)
		backoff.Sleep(ctx, lifetime)
		return
	}

	valid, invalidate := context.WithTimeout(ctx, lifetime)
	var watcher sync.WaitGroup
	watcher.Go(func() {
		waitForChange(valid)
		invalidate()
		t.entries.Update(func(m map[MAC]bool) { clear(m) })
	})

	t.add(valid, first)
	for valid.Err() == nil && len(t.entries.All()) < maxEntries {
		select {
		case mac := <-t.wanted:
			t.add(valid, mac)
		case <-valid.Done():
		}
	}

	watcher.Wait()
	if errors.Is(valid.Err(), context.Canceled) {
		backoff.Sleep(ctx, settleTime)
	}
}

// add looks an address up. It discards the result if valid ends meanwhile.
func (t *Table) add(valid context.Context, mac MAC) {
	if _, known := t.entries.All()[mac]; known {
		return
	}

	splits, err := t.kernel.prepare(mac)
	if err != nil {
		t.log.Debug("UDP datagrams are not joined", "mac", net.HardwareAddr(mac[:]).String(), "err", err)
	}

	t.entries.Update(func(m map[MAC]bool) {
		if valid.Err() == nil {
			m[mac] = splits
		}
	})
}
