package dnsserver

import (
	"container/list"
	"math"
	"sync"
	"time"
)

const (
	defaultCacheSize = 10000
	// bytesPerEntry is the memory budget of an average entry. A typical query and its response take
	// 200 bytes, so only large responses make the cache evict entries before it has reached its size.
	bytesPerEntry = 512
)

// cache holds the upstreams' responses, and evicts the least recently used entry when it is full.
// It is safe for concurrent use.
type cache struct {
	maxEntries, maxBytes int

	mu        sync.Mutex
	entries   map[cacheKey]*list.Element
	recent    list.List // of *cacheEntry, most recently used first
	bytes     int
	claimed   map[cacheKey]bool // bounded by Config.MaxForwards
	hits      uint64
	evictions uint64
}

// A cacheEntry is never modified.
type cacheEntry struct {
	key             cacheKey
	response        []byte
	stored, expires time.Time
}

func (e *cacheEntry) size() int { return len(e.key.group) + len(e.key.name) + len(e.response) }

func newCache(size int) *cache {
	size = min(size, math.MaxInt/bytesPerEntry)
	return &cache{
		maxEntries: size, maxBytes: max(size*bytesPerEntry, 2*maxDatagram),
		entries: map[cacheKey]*list.Element{}, claimed: map[cacheKey]bool{},
	}
}

// get returns the entry for a key, or nil if there is no such entry or it has expired.
func (c *cache) get(key cacheKey, now time.Time) *cacheEntry {
	c.mu.Lock()
	defer c.mu.Unlock()
	element := c.entries[key]
	if element == nil {
		return nil
	}
	entry := element.Value.(*cacheEntry)
	if !now.Before(entry.expires) {
		c.remove(element)
		return nil
	}
	c.hits++
	c.recent.MoveToFront(element)
	return entry
}

// claim reports whether the caller may fill the entry for a key. If so, the caller must call fill.
//
// Queries that differ only in case or in their cookies are forwarded separately. If each of them could
// fill the entry, a client could send hundreds at once to raise the chance that a forged response
// matches a port and an ID (the birthday attack of RFC 5452, section 5).
func (c *cache) claim(key cacheKey) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.claimed[key] {
		return false
	}
	c.claimed[key] = true
	return true
}

// fill ends a claim, and stores the response unless its lifetime is zero. It takes ownership of response.
func (c *cache) fill(key cacheKey, response []byte, lifetime time.Duration, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.claimed, key)
	if lifetime <= 0 {
		return
	}
	if old := c.entries[key]; old != nil {
		c.remove(old)
	}
	entry := &cacheEntry{key: key, response: response, stored: now, expires: now.Add(lifetime)}
	c.entries[key] = c.recent.PushFront(entry)
	c.bytes += entry.size()
	for oldest := c.recent.Back(); oldest != nil; oldest = c.recent.Back() {
		if now.Before(oldest.Value.(*cacheEntry).expires) {
			if len(c.entries) <= c.maxEntries && c.bytes <= c.maxBytes {
				return
			}
			c.evictions++
		}
		c.remove(oldest)
	}
}

// remove removes an entry. The caller must hold c.mu.
func (c *cache) remove(element *list.Element) {
	entry := c.recent.Remove(element).(*cacheEntry)
	delete(c.entries, entry.key)
	c.bytes -= entry.size()
}

// report sets the cache's fields of a status.
func (c *cache) report(s *Status) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s.CacheHits, s.CacheEvictions, s.CacheEntries, s.CacheBytes = c.hits, c.evictions, len(c.entries), c.bytes
}
