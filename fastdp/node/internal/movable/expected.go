package movable

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// The hosts of a cluster apply a backup one after another. An expected address is an address in
// that backup which its host has not restored yet. No host chooses an expected address by itself,
// but any host may claim it. Expecting an address that is in use therefore does no harm.

const (
	expectedKey = "expected/" // and an address

	// expectedLife leaves time to replace a broken machine. It is limited because nobody may
	// ever apply the rest of the backup.
	expectedLife = 7 * 24 * time.Hour
	// restoredLife leaves time for the record of a restored workload to reach all hosts.
	restoredLife = time.Minute
)

// Expect keeps all hosts from choosing the addresses. It takes effect on this host before it
// returns, also for the addresses that other hosts have announced.
func (d *Directory) Expect(ctx context.Context, addrs []netip.Addr) error {
	err := d.announceExpected(addrs)
	if len(addrs) > 0 {
		d.Spread(ctx)
	}

	if err := d.holding.Acquire(ctx, 1); err != nil {
		return err
	}
	defer d.holding.Release(1)
	d.exclude()

	return err
}

func (d *Directory) announceExpected(addrs []netip.Addr) (err error) {
	for _, addr := range addrs {
		err = errors.Join(err, d.shared.Set(expectedKey+addr.String(), nil, gossip.WithTTL(expectedLife)))
	}
	return err
}

// IsExpected reports whether any host has passed an address to Expect.
func (d *Directory) IsExpected(addr netip.Addr) bool {
	_, expected := d.shared.Get(expectedKey + addr.String())
	return expected
}

// canWaitForHold reports whether an address of a new record on host is safe until the next pass of
// hold. An expected address is excluded already, and the end of the expectation causes a pass.
func (d *Directory) canWaitForHold(addr netip.Addr, host peer.Name) bool {
	// The IPv6 allocator has no exclusions, so the owner of a block must claim for other hosts.
	self := d.cfg.Bus.Self().Name
	if ipam.BlockOwner(addr) == self && host != self {
		return false
	}
	return d.IsExpected(addr)
}

// StopExpecting reverses Expect for an address that has been restored. If only a record protects the address,
// the expectation ends a little later, because another host could otherwise see its end before it sees the record.
func (d *Directory) StopExpecting(addr netip.Addr) {
	if !d.IsExpected(addr) {
		return
	}

	// If the map has stopped, the entry expires.
	key := expectedKey + addr.String()
	if d.WithAddress(addr).Live() {
		_ = d.shared.Set(key, nil, gossip.WithTTL(restoredLife))
	} else {
		_ = d.shared.Delete(key)
	}
}

func (d *Directory) expected() (addrs []netip.Addr) {
	for key := range d.shared.Prefix(expectedKey) {
		addr, err := netip.ParseAddr(strings.TrimPrefix(key, expectedKey))
		if err == nil {
			addrs = append(addrs, addr)
		}
	}
	return addrs
}

// followExpected has the allocator's exclusions updated until ctx is canceled.
func (d *Directory) followExpected(ctx context.Context) {
	for range d.shared.WatchPrefix(ctx, expectedKey) {
		chans.Wake(d.holdDue)
	}
}
