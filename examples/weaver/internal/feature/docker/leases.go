package docker

import (
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/moby/moby/api/types/container"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/ipam"
)

const (
	leasesKey = "docker/leases"
	// maxEndedLeases limits the leases of removed containers. It covers all addresses of four isolated networks.
	maxEndedLeases = 1024
)

// A lease records which container had an address last. It does not reserve the address.
type lease struct {
	Addr netip.Prefix `json:"addr"` // with the prefix length of the network
	// Name is the container's name, which a container keeps when Compose or an updater recreates it. It is
	// empty if the name is not known, or if the container has a newer lease in the subnet.
	Name string `json:"name,omitempty"`
	// Container is the container's ID, from when it is seen running until it is removed.
	Container string `json:"container,omitempty"`
	Restarts  bool   `json:"restarts,omitempty"` // Container has a restart policy
}

func (l lease) ended() bool { return l.Container == "" }

// leases remembers the previous owners of addresses, because Docker releases an address whenever its
// container stops. It is safe for concurrent use.
type leases struct {
	node core.Records
	log  *slog.Logger

	mu     sync.Mutex
	list   []lease // the least recently used first; one for each address
	stored []lease
}

func loadLeases(n core.Records, log *slog.Logger) *leases {
	ls := &leases{node: n, log: log}
	_, _ = n.Load(leasesKey, &ls.list) // an invalid record counts as missing
	ls.stored = slices.Clone(ls.list)
	return ls
}

// in returns the leases of a network.
func (ls *leases) in(subnet netip.Prefix) []lease {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(ls.list), func(l lease) bool { return l.Addr.Masked() != subnet })
}

// preference returns the previous address of a container, whose name may be empty, and avoids all other
// leased addresses. If they have to be reused, the addresses of existing containers come last.
func preference(list []lease, name string) (p ipam.Preference) {
	var existing []netip.Addr
	for _, l := range list {
		switch addr := l.Addr.Addr(); {
		case name != "" && l.Name == name:
			p.Want = addr
		case l.ended():
			p.Avoid = append(p.Avoid, addr)
		default:
			existing = append(existing, addr)
		}
	}
	p.Avoid = append(p.Avoid, existing...)
	return p
}

// granted records that Docker has received an address for a container, whose name may be empty. The container is
// waiting, so the lease is stored only with the next change.
func (ls *leases) granted(addr netip.Prefix, name string) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if !slices.ContainsFunc(ls.list, func(l lease) bool { return l.Addr == addr && l.Name == name && name != "" }) {
		ls.put(lease{Addr: addr, Name: name})
	}
}

// claimed records that the user has chosen an address. The lease is stored at once, so that the address's previous owner
// cannot take an --aux-address back after a restart of the daemon.
func (ls *leases) claimed(addr netip.Prefix) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	ls.put(lease{Addr: addr})
	ls.save()
}

// running records the addresses that a container has on our networks.
func (ls *leases) running(c container.InspectResponse, addrs []netip.Prefix) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	ls.end(func(l lease) bool { return l.Container == c.ID && !slices.Contains(addrs, l.Addr) })
	restarts := hasRestartPolicy(c)
	for _, addr := range addrs {
		if l := (lease{addr, strings.TrimPrefix(c.Name, "/"), c.ID, restarts}); !slices.Contains(ls.list, l) {
			ls.put(l)
		}
	}
	ls.save()
}

// updatePolicy records the restart policy of a stopped container. The leases keep their name, because Compose
// renames a stopped container to make way for its replacement.
func (ls *leases) updatePolicy(c container.InspectResponse) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for i, l := range ls.list {
		if l.Container == c.ID {
			ls.list[i].Restarts = hasRestartPolicy(c)
		}
	}
	ls.save()
}

func hasRestartPolicy(c container.InspectResponse) bool {
	return c.HostConfig != nil && !c.HostConfig.RestartPolicy.IsNone()
}

// removed ends the leases of the containers for whose ID gone returns true.
func (ls *leases) removed(gone func(id string) bool) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	ls.end(func(l lease) bool { return !l.ended() && gone(l.Container) })
	ls.save()
}

// end separates the matching leases from their containers. Their addresses count as just used.
func (ls *leases) end(match func(lease) bool) {
	for _, l := range slices.Clone(ls.list) {
		if match(l) {
			ls.put(lease{Addr: l.Addr, Name: l.Name})
		}
	}
}

// put makes next the most recent lease, and the only lease of its name in its subnet.
func (ls *leases) put(next lease) {
	ls.list = slices.DeleteFunc(ls.list, func(l lease) bool { return l.Addr.Addr() == next.Addr.Addr() })
	ended := 0
	for i, l := range ls.list {
		if next.Name != "" && l.Name == next.Name && l.Addr.Masked() == next.Addr.Masked() {
			ls.list[i] = lease{Addr: l.Addr}
		}
		if ls.list[i].ended() {
			ended++
		}
	}
	for ; ended >= maxEndedLeases; ended-- {
		oldest := slices.IndexFunc(ls.list, lease.ended)
		ls.list = slices.Delete(ls.list, oldest, oldest+1)
	}
	ls.list = append(ls.list, next)
}

func (ls *leases) save() {
	if slices.Equal(ls.list, ls.stored) {
		return
	}
	if err := ls.node.Save(leasesKey, ls.list); err != nil {
		ls.log.Warn("container addresses not stored; they may change after a reboot", "err", err)
		return
	}
	ls.stored = slices.Clone(ls.list)
}
