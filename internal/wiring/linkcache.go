package wiring

import (
	"log/slog"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/device"
)

// maxCacheAge bounds the life of a snapshot. The kernel sends no notification for a few changes, such
// as a new alias of a device that is down.
const maxCacheAge = time.Minute

// linkCache avoids listing the host's devices while none has changed. With 1,000 containers a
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
		if changed, lost := c.events.Drain(); len(changed) == 0 && !lost && time.Since(c.read) < maxCacheAge {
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
