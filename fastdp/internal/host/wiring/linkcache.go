package wiring

import (
	"errors"
	"log/slog"
	"maps"
	"reflect"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/kernel/device"
)

// maxCacheAge bounds the life of a complete listing. The kernel sends no notification for a few changes, such
// as a new alias of a device that is down.
const maxCacheAge = time.Minute

// LinkCache rereads only the devices that have changed. With 1,000 containers a
// listing takes tens of milliseconds of CPU time. The zero value lists them on every call.
type LinkCache struct {
	changed func(name string) // called with mu held for each device that may have changed; may be nil

	mu      sync.Mutex
	events  *device.Events // nil while the cache is off
	links   Links
	renamed map[int]bool // the devices that a daemon has created under another name
	read    time.Time    // zero if links is stale
}

// Start turns the cache on. The next call lists all devices, and reports them as changed.
func (c *LinkCache) Start(log *slog.Logger) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.read = time.Time{}
	if c.events != nil {
		return
	}
	events, err := device.LinkEvents()
	if err != nil {
		log.Warn("network devices are not cached", "err", err)
		return
	}
	c.events = events
}

// Stop turns the cache off.
func (c *LinkCache) Stop() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.events != nil {
		_ = c.events.Close() // nothing was written
		c.events = nil
	}
}

// All returns a copy of all devices.
func (c *LinkCache) All() (Links, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.refresh(); err != nil {
		return Links{}, err
	}
	if time.Since(c.read) >= maxCacheAge {
		if err := c.verify(); err != nil {
			return Links{}, err
		}
	}

	return Links{maps.Clone(c.links.ByName), maps.Clone(c.links.ByIndex)}, nil
}

// some returns the named devices, their masters, and the devices that have been renamed.
func (c *LinkCache) some(names ...string) (Links, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.refresh(); err != nil {
		return Links{}, err
	}
	found := newLinks()
	for _, name := range names {
		l := c.links.ByName[name]
		found.add(l)
		found.add(c.links.ByIndex[l.Master])
	}
	for index := range c.renamed {
		l := c.links.ByIndex[index]
		_, original := l.Made()
		found.add(l)
		found.add(c.links.ByName[original])
	}
	return found, nil
}

// refresh applies all changes that the kernel has completed. The caller must hold c.mu.
func (c *LinkCache) refresh() error {
	if c.events != nil {
		if changed, lost := c.events.Drain(); !lost && !c.read.IsZero() && c.update(changed) == nil {
			return nil
		}
	}
	c.read = time.Time{}
	list, err := device.Links()
	if err != nil {
		return err
	}
	for index := range c.links.ByIndex {
		c.remove(index)
	}
	c.links, c.renamed, c.read = newLinks(), map[int]bool{}, time.Now()
	for _, l := range list {
		c.add(l)
	}
	return nil
}

// verify compares the cache with a listing, and rereads the devices that differ. Reporting the other
// devices too would make the observers inspect every port.
func (c *LinkCache) verify() error {
	listed, err := ReadLinks()
	if err != nil {
		return err
	}

	changed := map[int]bool{}
	for _, links := range []Links{c.links, listed} {
		for index := range links.ByIndex {
			if !reflect.DeepEqual(c.links.ByIndex[index], listed.ByIndex[index]) {
				changed[index] = true
			}
		}
	}

	c.read = time.Now()
	if err := c.update(changed); err != nil {
		c.read = time.Time{}
		return err
	}
	return nil
}

// update rereads the given devices.
func (c *LinkCache) update(changed map[int]bool) error {
	for index := range maps.Clone(changed) {
		// When one end of a veth pair moves to another namespace, only that end is reported.
		if l := c.links.ByIndex[index]; l.Kind == "veth" && l.PeerNetNS < 0 {
			changed[l.Peer] = true
		}
	}
	for index := range changed {
		c.remove(index)
	}
	for index := range changed {
		l, err := device.LookupIndex(index)
		if err == nil {
			c.add(l)
		} else if !errors.Is(err, device.ErrNoDevice) {
			return err
		}
	}
	return nil
}

func (c *LinkCache) add(l device.Link) {
	c.links.add(l)
	if owner, name := l.Made(); owner != "" && name != l.Name {
		c.renamed[l.Index] = true
	}
	c.report(l.Name)
}

func (c *LinkCache) remove(index int) {
	l, known := c.links.ByIndex[index]
	if !known {
		return
	}
	if c.links.ByName[l.Name].Index == index { // another device may have the name by now
		delete(c.links.ByName, l.Name)
	}
	delete(c.links.ByIndex, index)
	delete(c.renamed, index)
	c.report(l.Name)
}

func (c *LinkCache) report(name string) {
	if c.changed != nil {
		c.changed(name)
	}
}
