package hostnet

import (
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/host/device"
)

// ContainerAddresses returns the IPv4 addresses that the containers' interfaces have now, by port
// name. The result includes addresses that a container added by itself, which you should keep your
// allocator from handing out.
//
// The Host rereads only the namespaces for which the kernel has reported a change. Those reports
// require CAP_NET_BROADCAST; without it, the result may be up to a minute old. Before Linux 4.20, the
// error wraps [errors.ErrUnsupported].
func (h *Host) ContainerAddresses() (map[string][]netip.Prefix, error) {
	if err := h.checkOpen(); err != nil {
		return nil, err
	}
	links, err := h.reconciler.Links()
	if err != nil {
		return nil, err
	}
	var ports []device.Link
	for _, name := range h.ports.names() {
		if l := links.ByName[name]; l.Kind == "veth" && l.PeerNetNS >= 0 {
			ports = append(ports, l)
		}
	}
	return h.addresses.get(ports)
}

// pollInterval is the life of the cached addresses if the kernel cannot report changes. Reading
// 1,000 namespaces this often stays well below 1 % of a core.
const pollInterval = time.Minute

// addressCache holds the addresses of the containers' interfaces.
type addressCache struct {
	mu      sync.Mutex
	started bool
	events  *device.Events // nil if notifications are unavailable
	flushed time.Time
	entries map[peerKey][]netip.Prefix
}

// peerKey identifies a container's interface. The kernel reuses namespace IDs at once, but not the
// index of the host's end.
type peerKey struct{ port, netns, peer int }

func keyOf(l device.Link) peerKey { return peerKey{l.Index, l.PeerNetNS, l.Peer} }

func (c *addressCache) get(ports []device.Link) (map[string][]netip.Prefix, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.evict()
	entries := make(map[peerKey][]netip.Prefix, len(ports))
	var stale []device.Link
	for _, l := range ports {
		if addrs, ok := c.entries[keyOf(l)]; ok {
			entries[keyOf(l)] = addrs
		} else {
			stale = append(stale, l)
		}
	}
	if len(stale) > 0 {
		read, err := device.PeerAddresses(stale)
		if err != nil {
			return nil, err
		}
		for i, l := range stale {
			entries[keyOf(l)] = read[i]
		}
	}
	c.entries = entries
	byName := make(map[string][]netip.Prefix, len(ports))
	for _, l := range ports {
		byName[l.Name] = slices.Clone(entries[keyOf(l)])
	}
	return byName, nil
}

// evict drops the entries that may have changed.
func (c *addressCache) evict() {
	if !c.started {
		c.started = true
		c.events, _ = device.ContainerAddressEvents() // falls back to polling
	}
	if c.events != nil {
		changed, lost := c.events.Drain()
		maps.DeleteFunc(c.entries, func(k peerKey, _ []netip.Prefix) bool { return lost || changed[k.netns] })
	} else if time.Since(c.flushed) >= pollInterval {
		c.entries, c.flushed = nil, time.Now()
	}
}

func (c *addressCache) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.events != nil {
		_ = c.events.Close() // nothing was written
	}
	c.started, c.events = true, nil
}
