// Package hosts tracks the addresses of the cluster's hosts, which neither a DNS answer nor the peer @internet may open
// for a workload with access rules. It also tracks the LAN of this host, which only @internet excludes.
package hosts

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/publicaddr"
	"github.com/overweave/overweave/fastdp/node/internal/settings"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh"
)

const (
	// poll covers the changes that cause no event, such as a further connection between two other hosts.
	poll = time.Minute
	// pauseFactor relates the pause after a reading to its duration, which limits the readings to 5 % of a CPU.
	pauseFactor = 19
	// retry is the pause after a reading or a subscription has failed.
	retry = 2 * time.Second
)

// everywhere holds all addresses.
var everywhere = []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0)}

// Config configures a Tracker.
type Config struct {
	Machine *machine.Machine
	Router  *mesh.Router
	Store   *store.Store
	// Announced returns the node's announcements. It is first called when the node is built completely.
	Announced func() *settings.Peers
	// Subnets returns the subnets of all workloads.
	Subnets func() []netip.Prefix
	// Mapped returns the address at which a NAT gateway forwards a port to this host, or zero.
	Mapped func() netip.Addr
	// Changed is called when the result of Prefixes or Has may have changed. It must not block.
	Changed func()
	Log     *slog.Logger
}

// A Tracker announces the addresses of this host, and collects the addresses of all hosts. It is safe for concurrent use.
type Tracker struct {
	cfg Config
	lan lan

	mu      sync.Mutex
	local   []netip.Prefix // this host's addresses and local ranges, and the subnets of its container bridges
	current map[netip.Addr]bool
	read    time.Time // when current was read
	memory  memory
}

// New returns a Tracker that knows this host, and the hosts that previous runs have seen.
func New(c Config) *Tracker {
	// If the host's own addresses cannot be read, any address may be one of them.
	t := &Tracker{cfg: c, local: everywhere, lan: lan{read: c.Machine.LinkPrefixes}, memory: loadMemory(c.Store)}

	// Run retries after an error.
	_, _ = t.readDevices()
	_, _, _ = t.lan.update()
	return t
}

// readDevices updates the addresses of this host, and returns the devices that have addresses.
func (t *Tracker) readDevices() ([]machine.AddressedDevice, error) {
	devices, errDevices := t.cfg.Machine.AddressedDevices()
	ranges, errRanges := t.cfg.Machine.LocalRanges()
	if err := errors.Join(errDevices, errRanges); err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.local = append(machine.SubnetsOf(devices), ranges...)
	return devices, nil
}

// Has reports whether an address belongs to a host.
func (t *Tracker) Has(addr netip.Addr) bool {
	const maxAge = time.Second // reading the topology takes milliseconds in a large cluster
	t.mu.Lock()
	defer t.mu.Unlock()
	if time.Since(t.read) >= maxAge {
		t.readCluster()
	}
	_, remembered := t.memory.lastSeen[addr]
	return remembered || t.current[addr] || slices.ContainsFunc(t.local, func(p netip.Prefix) bool { return p.Contains(addr) })
}

// Prefixes returns the public addresses of all hosts, the other addresses of this host, the subnets of its container
// bridges, and the prefixes on its links.
func (t *Tracker) Prefixes() []netip.Prefix {
	t.mu.Lock()
	defer t.mu.Unlock()
	list := slices.Concat(t.local, t.lan.prefixes())
	for addr := range t.memory.lastSeen {
		list = append(list, netip.PrefixFrom(addr, addr.BitLen()))
	}
	return list
}

// readCluster reads the addresses of the members. Weave Net does not announce its addresses, and a host behind NAT
// may not know its public address, so the addresses of the hosts' connections count too. The caller holds mu.
func (t *Tracker) readCluster() {
	previous := t.current
	t.current, t.read = map[netip.Addr]bool{}, time.Now()
	for _, addr := range t.cfg.Announced().Addresses() {
		t.current[addr.Unmap().WithZone("")] = true
	}
	for remote := range t.cfg.Router.RemoteAddrs() {
		t.current[remote.Addr().Unmap().WithZone("")] = true
	}

	memoryChanged := t.memory.note(maps.Keys(t.current))
	if memoryChanged || !maps.Equal(previous, t.current) {
		t.cfg.Changed()
	}
}

// Run follows the addresses until ctx is canceled.
func (t *Tracker) Run(ctx context.Context) error {
	local, cluster := make(chan struct{}, 1), make(chan struct{}, 1)
	links := make(chan struct{}, 1)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { t.watchHost(ctx, local, links) })
	wg.Go(func() {
		for range t.cfg.Router.WatchPeers(ctx) {
			chans.Wake(cluster)
		}
	})
	wg.Go(func() { t.cfg.Announced().WatchAddresses(ctx, func() { chans.Wake(cluster) }) })
	wg.Go(func() { repeat(ctx, local, func() time.Duration { return waitAfter(t.readLocal()) }) })
	wg.Go(func() { t.followLAN(ctx, links) })
	repeat(ctx, cluster, func() time.Duration {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.readCluster()
		return poll
	})
	return nil
}

// watchHost signals the changes of this host's addresses and routes until ctx is canceled.
func (t *Tracker) watchHost(ctx context.Context, local, links chan struct{}) {
	changed := func() {
		chans.Wake(local)
		chans.Wake(links)
	}

	for {
		err := t.cfg.Machine.WatchSubnets(ctx, changed)
		if err == nil {
			return
		}
		t.cfg.Log.Debug("address notifications unavailable, polling", "err", err, "interval", retry)

		if backoff.Sleep(ctx, retry) != nil {
			return
		}
		changed()
	}
}

// waitAfter returns the time until the next reading.
func waitAfter(err error) time.Duration {
	if err != nil {
		return retry
	}
	return poll
}

// repeat calls read at once, after each signal, and when the time that read has returned is over. It
// returns when ctx is canceled.
func repeat(ctx context.Context, changed <-chan struct{}, read func() (wait time.Duration)) {
	for {
		began := time.Now()
		wait := read()
		if backoff.Sleep(ctx, pauseFactor*time.Since(began)) != nil {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-time.After(wait):
		}
	}
}

// readLocal reads and announces the addresses of this host.
func (t *Tracker) readLocal() error {
	devices, err := t.readDevices()
	if err != nil {
		return err
	}
	t.cfg.Changed()

	addrs := []netip.Addr{t.cfg.Mapped()}
	for _, d := range devices {
		for _, p := range d.Addresses {
			addrs = append(addrs, p.Addr())
		}
	}
	subnets := t.cfg.Subnets()
	addrs = slices.DeleteFunc(addrs, func(addr netip.Addr) bool {
		return !addr.IsGlobalUnicast() || slices.ContainsFunc(subnets, func(s netip.Prefix) bool { return s.Contains(addr) })
	})
	slices.SortFunc(addrs, publicFirst)
	return t.cfg.Announced().SetAddresses(slices.Compact(addrs))
}

// publicFirst orders the addresses so that the limit of an announcement affects the private addresses first.
func publicFirst(a, b netip.Addr) int {
	switch {
	case publicaddr.Contains(a) == publicaddr.Contains(b):
		return a.Compare(b)
	case publicaddr.Contains(a):
		return -1
	}
	return 1
}
