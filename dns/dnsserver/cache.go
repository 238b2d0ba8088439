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

// cache holds the upstreams' responses. Each entry is charged to the tenant whose query has filled it, so
// that a tenant that looks up many names evicts only its own entries. It is safe for concurrent use.
type cache struct {
	maxEntries, maxBytes int

	mu        sync.Mutex
	entries   map[cacheKey]*cacheEntry
	shares    fairSet[*cacheEntry]
	byAge     list.List // of *cacheEntry, oldest first
	bytes     int
	claimed   map[cacheKey]bool // bounded by Config.MaxForwards
	hits      uint64
	evictions uint64
}

// A cacheEntry is never modified after fill.
type cacheEntry struct {
	key             cacheKey
	response        []byte
	stored, expires time.Time

	share *fairItem[*cacheEntry]
	age   *list.Element
}

func (e *cacheEntry) size() int { return len(e.key.group) + len(e.key.name) + len(e.response) }

func newCache(size int) *cache {
	size = min(size, math.MaxInt/bytesPerEntry/4) // the weights add up to twice maxBytes at most
	return &cache{
		maxEntries: size, maxBytes: max(size*bytesPerEntry, 2*maxDatagram),
		entries: map[cacheKey]*cacheEntry{}, claimed: map[cacheKey]bool{},
	}
}

// get returns the entry for a key, or nil if there is no such entry or it has expired.
func (c *cache) get(key cacheKey, now time.Time) *cacheEntry {
	c.mu.Lock()
	defer c.mu.Unlock()
	entry := c.entries[key]
	if entry == nil {
		return nil
	}
	if !now.Before(entry.expires) {
		c.remove(entry)
		return nil
	}
	c.hits++
	c.shares.touch(entry.share)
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
func (c *cache) fill(key cacheKey, owner tenant, response []byte, lifetime time.Duration, now time.Time) {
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
	entry.share = c.shares.add(owner, entry, max(entry.size(), bytesPerEntry)) // its part of the tighter limit
	entry.age = c.byAge.PushBack(entry)
	c.entries[key] = entry
	c.bytes += entry.size()
	for oldest := c.byAge.Front(); !now.Before(oldest.Value.(*cacheEntry).expires); oldest = c.byAge.Front() {
		c.remove(oldest.Value.(*cacheEntry))
	}
	for len(c.entries) > c.maxEntries || c.bytes > c.maxBytes {
		victim := c.shares.victim().value
		if now.Before(victim.expires) {
			c.evictions++
		}
		c.remove(victim)
	}
}

// remove removes an entry. The caller must hold c.mu.
func (c *cache) remove(entry *cacheEntry) {
	c.shares.remove(entry.share)
	c.byAge.Remove(entry.age)
	delete(c.entries, entry.key)
	c.bytes -= entry.size()
}

// report sets the cache's fields of a status.
func (c *cache) report(s *Status) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s.CacheHits, s.CacheEvictions, s.CacheEntries, s.CacheBytes = c.hits, c.evictions, len(c.entries), c.bytes
}
