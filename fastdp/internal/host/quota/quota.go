// Package quota shares two kernel tables fairly between the workloads of a host: the conntrack table, and the
// bridge's table of multicast groups.
//
// A limit acts only where the host or another workload would otherwise suffer. The kernel has no usable limits for
// single workloads, so a [Keeper] polls each table, and does nothing else while the kernel copes. Otherwise the Keeper
// counts each workload's entries, and computes max-min fair shares for the networks and then for the workloads within
// each network. An nftables rule keeps the workloads above their shares from adding entries, and their excess entries
// are deleted.
//
// The rules exist only while a workload is limited. Their set elements expire unless the Keeper renews them, so a
// limit does not outlast a crash.
package quota

import (
	"iter"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// overloadMemory is how long an overload is reported after its limit was lifted.
const overloadMemory = time.Minute

// A Workload is the owner of table entries.
type Workload struct{ Network, Name string }

// An Interface is one of a workload's interfaces on the bridge.
type Interface struct {
	Workload
	Port  string
	Addrs []netip.Addr
}

// Config configures a [Keeper]. All fields but Query are required.
type Config struct {
	Bridge string
	// Interfaces lists the workloads' interfaces. It is called only while a table is under pressure.
	Interfaces func() []Interface
	// Query sends a general IGMP query to all workloads. It is nil if the bridge is not meant to snoop, which
	// turns off the limit on multicast groups.
	Query func() error
	Log   *slog.Logger
}

// A Keeper enforces the shares while its Run method runs. It is safe for concurrent use.
type Keeper struct {
	cfg                 Config
	connections, groups limits
}

// NewKeeper returns a Keeper without touching the kernel.
func NewKeeper(c Config) *Keeper {
	return &Keeper{
		cfg:         c,
		connections: limits{log: c.Log.With("table", "conntrack")},
		groups:      limits{log: c.Log.With("table", "multicast groups")},
	}
}

// ConnectionOverloads returns the largest workload of each network in which connections were limited during the last minute.
func (k *Keeper) ConnectionOverloads() []Workload { return k.connections.overloads() }

// GroupOverloads is like [Keeper.ConnectionOverloads] for multicast groups.
func (k *Keeper) GroupOverloads() []Workload { return k.groups.overloads() }

// limits remembers which workloads may not add entries to one table.
type limits struct {
	log     *slog.Logger
	limited map[Workload]bool // only the goroutine that polls the table uses it

	mu       sync.Mutex
	culprits map[string]culprit // by network
}

type culprit struct {
	Workload
	when time.Time
}

// update limits the workloads that exceed their shares of the table up to the mark limit. They stay limited until
// they fit below the mark release.
func (l *limits) update(c census, limit, release mark) {
	next := map[Workload]bool{}
	for w := range c.excess(limit) {
		next[w] = true
	}
	for w := range c.excess(release) {
		if l.limited[w] {
			next[w] = true
		}
	}

	l.limited = next
	l.blame(c, maps.Keys(next))
}

// blame records the largest of the given workloads in each network.
func (l *limits) blame(c census, workloads iter.Seq[Workload]) {
	largest := map[string]Workload{}
	for w := range workloads {
		if c.used[w] > c.used[largest[w.Network]] {
			largest[w.Network] = w
		}
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if l.culprits == nil {
		l.culprits = map[string]culprit{}
	}
	l.expire()
	for network, w := range largest {
		if _, known := l.culprits[network]; !known {
			l.log.Warn("workload exceeds its share of a kernel table", "network", network, "container", w.Name)
		}
		l.culprits[network] = culprit{w, time.Now()}
	}
}

// expire forgets old culprits. The caller must hold l.mu.
func (l *limits) expire() {
	maps.DeleteFunc(l.culprits, func(_ string, c culprit) bool { return time.Since(c.when) >= overloadMemory })
}

func (l *limits) overloads() (list []Workload) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.expire()
	for _, network := range slices.Sorted(maps.Keys(l.culprits)) {
		list = append(list, l.culprits[network].Workload)
	}
	return list
}
