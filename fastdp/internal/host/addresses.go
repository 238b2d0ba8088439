package host

import (
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/kernel/device"
)

// ContainerAddresses returns the IPv4 addresses that the containers' interfaces have now, by port name.
func (h *Host) ContainerAddresses() (map[string][]netip.Prefix, error) {
	t := h.addresses()
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, err := t.update(); err != nil {
		return nil, err
	}
	byName := make(map[string][]netip.Prefix, len(t.ports))
	for name, p := range t.ports {
		byName[name] = slices.Clone(p.addrs)
	}
	return byName, nil
}

// TrackAddresses returns a function that reports the changes of [Host.ContainerAddresses].
func (h *Host) TrackAddresses() (changes func() (map[string][]netip.Prefix, error)) {
	t := h.newTracker()
	return func() (map[string][]netip.Prefix, error) {
		t.mu.Lock()
		defer t.mu.Unlock()
		return t.update()
	}
}

const (
	// pollInterval is the life of the cached addresses if the kernel cannot report changes. Reading
	// 1,000 namespaces this often stays well below 1 % of a core.
	pollInterval = time.Minute
	// maxMarked bounds the memory of a tracker that is rarely used. Beyond that, it rereads all ports.
	maxMarked = 4096
)

// An addressTracker caches the addresses of the containers' interfaces.
type addressTracker struct {
	host *Host

	mu      sync.Mutex     // held during an update; guards the fields below
	started bool           // events has been opened
	events  *device.Events // nil if notifications are unavailable
	flushed time.Time
	ports   map[string]peerAddresses
	byNetNS map[int][]string // the names of the ports that lead into each namespace

	markMu sync.Mutex      // taken last
	marked map[string]bool // the devices to reread; nil stands for all ports
}

// peerAddresses are the addresses of the interface behind a port.
type peerAddresses struct {
	netns int
	addrs []netip.Prefix
}

func (h *Host) newTracker() *addressTracker {
	t := &addressTracker{host: h, ports: map[string]peerAddresses{}, byNetNS: map[int][]string{}}
	h.observers.mu.Lock()
	defer h.observers.mu.Unlock()
	h.observers.trackers = append(h.observers.trackers, t)
	return t
}

// mark makes the next update reread the given devices.
func (t *addressTracker) mark(names ...string) {
	t.markMu.Lock()
	defer t.markMu.Unlock()
	for _, name := range names {
		if t.marked == nil || len(t.marked) >= maxMarked {
			t.marked = nil
			return
		}
		t.marked[name] = true
	}
}

// takeMarked returns the names of the devices whose addresses may have changed.
func (t *addressTracker) takeMarked() []string {
	if !t.started {
		t.started = true
		t.events, _ = device.ContainerAddressEvents() // falls back to polling
	}
	var all bool
	if t.events != nil {
		var changed map[int]bool
		changed, all = t.events.Drain()
		for netns := range changed {
			t.mark(t.byNetNS[netns]...)
		}
	} else if time.Since(t.flushed) >= pollInterval {
		all = true
		t.flushed = time.Now()
	}
	t.markMu.Lock()
	marked := t.marked
	t.marked = map[string]bool{}
	t.markMu.Unlock()
	if all || marked == nil {
		return slices.AppendSeq(t.host.ports.names(), maps.Keys(t.ports))
	}
	return slices.Collect(maps.Keys(marked))
}

// update rereads the ports that may have changed, and returns the changes. The caller must hold t.mu.
func (t *addressTracker) update() (changes map[string][]netip.Prefix, err error) {
	h := t.host
	if err := h.checkOpen(); err != nil {
		return nil, err
	}
	if _, err := h.reconciler.Select(); err != nil { // this marks the devices that have changed
		return nil, err
	}
	names := t.takeMarked()
	read, err := h.readAddresses(names)
	if err != nil {
		t.mark(names...)
		return nil, err
	}
	changes = map[string][]netip.Prefix{}
	for _, name := range names {
		now, exists := read[name]
		if !slices.Equal(now.addrs, t.ports[name].addrs) {
			changes[name] = slices.Clone(now.addrs)
		}

		t.forget(name)
		if exists {
			t.ports[name] = now
			t.byNetNS[now.netns] = append(t.byNetNS[now.netns], name)
		}
	}
	return changes, nil
}

func (t *addressTracker) forget(name string) {
	p, known := t.ports[name]
	if !known {
		return
	}
	delete(t.ports, name)

	t.byNetNS[p.netns] = slices.DeleteFunc(t.byNetNS[p.netns], func(other string) bool { return other == name })
	if len(t.byNetNS[p.netns]) == 0 {
		delete(t.byNetNS, p.netns)
	}
}

// readAddresses reads the addresses of the containers behind the named devices. It skips devices
// that are not containers' ports.
func (h *Host) readAddresses(names []string) (map[string]peerAddresses, error) {
	links, err := h.reconciler.Select(names...)
	var ports []device.Link
	for _, l := range links.ByName {
		if l.Kind == "veth" && l.PeerNetNS >= 0 && h.ports.find(l.Name) != nil {
			ports = append(ports, l)
		}
	}
	if err != nil || len(ports) == 0 {
		return nil, err
	}
	list, err := device.PeerAddresses(ports)
	read := map[string]peerAddresses{}
	for i, addrs := range list {
		read[ports[i].Name] = peerAddresses{ports[i].PeerNetNS, addrs}
	}
	return read, err
}

func (t *addressTracker) close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.events != nil {
		_ = t.events.Close() // nothing was written
	}
	t.started, t.events = true, nil
}
