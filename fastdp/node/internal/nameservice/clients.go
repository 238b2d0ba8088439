package nameservice

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/kernel/device"
)

const (
	// pauseFactor relates the pause after a reading of the local subnets to the duration of the reading,
	// which lists all of the host's devices. Readings therefore take at most 5% of a CPU.
	pauseFactor = 19
	// subnetsPoll is the time until the next reading if a reading fails, or if there are no notifications.
	subnetsPoll = 2 * time.Second
)

// IsLocal reports whether a client is this host, a container on the overlay, or a container on
// another bridge of this host.
func (n *Service) IsLocal(client netip.Addr) bool {
	return client.IsLoopback() || n.cfg.Range.Contains(client) || n.pools.Range6().Contains(client) || n.local.Load().contains(client)
}

// readSubnets replaces the snapshot of the local subnets. It keeps the previous snapshot if it fails.
func (n *Service) readSubnets() (ok bool) {
	devices, err := n.cfg.Machine.AddressedDevices()
	if err != nil {
		n.cfg.Log.Debug("cannot read the host's subnets", "err", err)
		return false
	}
	n.local.Store(newLocalSubnets(machine.SubnetsOf(devices)))
	n.lan.Store(newLocalSubnets(n.overlappingLANs(devices)))
	n.noteDevices(devices)
	return true
}

// followSubnets reads the local subnets whenever they may have changed, so that queries need no
// netlink requests, and makes the server follow the host's addresses. It returns nil when ctx is canceled.
func (n *Service) followSubnets(ctx context.Context) error {
	defer n.listening.retry.Stop()
	changed := n.changed
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() {
		if err := device.WatchSubnets(ctx, func() { chans.Wake(changed) }); err != nil {
			n.cfg.Log.Warn("address notifications unavailable, polling", "err", err, "interval", subnetsPoll)
		}
		for backoff.Sleep(ctx, subnetsPoll) == nil {
			chans.Wake(changed)
		}
	})

	var search <-chan time.Time
	if n.shares {
		ticker := time.NewTicker(otherServersPoll)
		defer ticker.Stop()
		search = ticker.C
	}

	for {
		select {
		case <-ctx.Done():
			return nil
		case <-search:
			if !n.noteOtherServers() {
				continue
			}

			// Access rules must stop admitting queries to an address before another server gets them.
			n.listening.resolversMu.Lock()
			n.rules.SetResolvers(n.resolvers())
			n.listening.resolversMu.Unlock()
		case <-changed:
		}
		began := time.Now()
		ok := n.readSubnets()
		pause := pauseFactor * time.Since(began)
		n.Rebind()
		if !ok {
			pause = subnetsPoll
			chans.Wake(changed)
		}
		_ = backoff.Sleep(ctx, pause) // the select notices that ctx is canceled
	}
}

// localSubnets is a snapshot of the host's addresses and of the subnets of its container bridges. It
// is never modified.
type localSubnets struct {
	prefixes map[netip.Prefix]bool // masked
	lengths  []int                 // the distinct lengths of the prefixes
}

func newLocalSubnets(list []netip.Prefix) *localSubnets {
	s := &localSubnets{prefixes: map[netip.Prefix]bool{}}
	for _, p := range list {
		s.prefixes[p.Masked()] = true
		if !slices.Contains(s.lengths, p.Bits()) {
			s.lengths = append(s.lengths, p.Bits())
		}
	}
	return s
}

func (s *localSubnets) contains(addr netip.Addr) bool {
	return slices.ContainsFunc(s.lengths, func(bits int) bool {
		p, err := addr.Prefix(bits)
		return err == nil && s.prefixes[p]
	})
}

// isHost reports whether addr is an address of this host. IPv6 link-local addresses do not count,
// because a container may use the same address on another link.
func (s *localSubnets) isHost(addr netip.Addr) bool {
	return addr.IsLoopback() || s.prefixes[netip.PrefixFrom(addr, addr.BitLen())] && !(addr.Is6() && addr.IsLinkLocalUnicast())
}
