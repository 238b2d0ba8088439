package wiring

import (
	"errors"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/host/device"
)

// maxCacheAge bounds the life of a snapshot. The kernel sends no notification for a few changes, such
// as a new alias of a device that is down.
const maxCacheAge = time.Minute

// linkCache rereads only the devices that have changed. With 1,000 containers a
// listing takes tens of milliseconds of CPU time. The zero value lists them on every call.
type linkCache struct {
	mu     sync.Mutex
	events *device.Events // nil while the cache is off
	links  Links
	read   time.Time // zero if links is stale
}

// start turns the cache on until stop is called.
func (c *linkCache) start(log *slog.Logger) (stop func()) {
	events, err := device.LinkEvents()
	if err != nil {
		log.Warn("network devices are not cached", "err", err)
		return func() {}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.events, c.read = events, time.Time{}
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.events = nil
		_ = events.Close() // nothing was written
	}
}

func (c *linkCache) get() (Links, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.events != nil {
		if changed, lost := c.events.Drain(); !lost && time.Since(c.read) < maxCacheAge && c.update(changed) == nil {
			return c.links, nil
		}
	}
	c.read = time.Time{}
	links, err := ReadLinks()
	if err == nil {
		c.links, c.read = links, time.Now()
	}
	return links, err
}

// update replaces the snapshot by a copy in which the given devices are current.
func (c *linkCache) update(changed map[int]bool) error {
	if len(changed) == 0 {
		return nil
	}
	for index := range maps.Clone(changed) {
		// When one end of a veth pair moves to another namespace, only that end is reported.
		if l := c.links.ByIndex[index]; l.Kind == "veth" && l.PeerNetNS < 0 {
			changed[l.Peer] = true
		}
	}
	next := Links{maps.Clone(c.links.ByName), maps.Clone(c.links.ByIndex)}
	for index := range changed {
		if name := next.ByIndex[index].Name; next.ByName[name].Index == index { // another device may have the name by now
			delete(next.ByName, name)
		}
		delete(next.ByIndex, index)
	}
	for index := range changed {
		l, err := device.LookupIndex(index)
		if errors.Is(err, device.ErrNoDevice) {
			continue
		}
		if err != nil {
			return err
		}
		next.ByName[l.Name], next.ByIndex[index] = l, l
	}
	c.links = next
	return nil
}
