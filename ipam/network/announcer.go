package network

import (
	"bytes"
	"context"
	"encoding/json"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// smallRecord is the size up to which a change of the backends rewrites the record. Such a
	// record fits into one packet, so an amendment would save little.
	smallRecord = 1 << 10
	// rewriteRate limits the rewrites of a large record for release 0.9, in bytes per second. The
	// record of a host with 300 backends then reaches that release at most 70 ms late.
	rewriteRate = 256 << 10
)

// announcer publishes this peer's record, to which the services and the gateways contribute.
type announcer struct {
	cluster *cluster
	index   *serviceIndex // has the backends
	behind  chan struct{} // signals that a peer of release 0.9 may lack a change

	mu      sync.Mutex
	record  peerRecord // without backends and virtual addresses; its slices are never modified
	written []byte     // the record in the map

	heldSizes map[netip.Addr]int // the lengths of the encoded addresses
	heldSize  int                // their sum

	amendments    int // since the record was written
	amendmentSize int // their length in bytes
	amendmentKeys int // in the map, including the keys of earlier editions

	oldReaders  map[peer.Name]bool // the members that ignore amendments
	nextRewrite time.Time          // for those members
}

// current returns the record, without its backends and virtual addresses.
func (a *announcer) current() peerRecord {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.record
}

// size returns the length of the encoded record together with the virtual addresses.
func (a *announcer) size() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.written) + a.heldSize
}

// publish changes the record and writes it to the map. Writes fail only when Run has returned.
func (a *announcer) publish(edit func(*peerRecord)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	edit(&a.record)
	a.record.Nickname = ""
	if len(a.record.Routes) > 0 {
		a.record.Nickname = a.cluster.bus.Self().Nickname
	}
	a.publishRecord()
	a.publishGateway()
}

// publishChange writes a change that the index has already.
func (a *announcer) publishChange(c serviceChange) {
	a.mu.Lock()
	defer a.mu.Unlock()

	prefix := heldPrefix(a.cluster.self(), a.record.Run)
	for _, addr := range c.Released {
		a.cluster.erase(prefix + addr.String())
		a.heldSize -= a.heldSizes[addr]
		delete(a.heldSizes, addr)
	}
	for _, h := range c.Held {
		addr := h.Addr.Addr()
		size := a.cluster.set(prefix+addr.String(), h)
		a.heldSize += size - a.heldSizes[addr]
		a.heldSizes[addr] = size
	}

	if len(c.Removed)+len(c.Added) > 0 {
		a.publishBackends(amendment{Edition: a.record.Edition, Removed: c.Removed, Added: c.Added})
	}
}

// publishBackends writes an amendment, or else the whole record. The caller holds mu.
func (a *announcer) publishBackends(change amendment) {
	value, _ := json.Marshal(change) // plain values
	if !a.canAmend(len(value)) {
		// Peers compare two records to decide whether a write can reach a leaf late; see isRoutine.
		// They would overlook a change that undoes an amendment, so that change must be written too.
		if a.amendments > 0 {
			a.writeAmendment(value)
		}
		a.publishRecord()
		return
	}

	a.writeAmendment(value)
	if len(a.oldReaders) > 0 {
		chans.Wake(a.behind)
	}
}

// writeAmendment writes the next amendment of the record. The caller holds mu.
func (a *announcer) writeAmendment(value []byte) {
	_ = a.cluster.records.Set(amendmentKey(a.cluster.self(), a.record.Run, a.amendments), value, gossip.WhileMember())
	a.amendments++
	a.amendmentSize += len(value)
	a.amendmentKeys = max(a.amendmentKeys, a.amendments)
}

// canAmend reports whether an amendment of a given size is better than a new record. The caller holds mu.
func (a *announcer) canAmend(size int) bool {
	// The first record of a run replaces the backends of the previous run, so it must be complete.
	select {
	case <-a.cluster.synced:
	default:
		return false
	}

	if len(a.oldReaders) > 0 && !time.Now().Before(a.nextRewrite) {
		return false
	}

	// A rewrite costs no more than the amendments before it, so the average cost of a change is constant.
	return len(a.written) > smallRecord && a.amendmentSize+size <= len(a.written)
}

// publishRecord writes the record with all backends, if it has changed. The caller holds mu.
func (a *announcer) publishRecord() {
	self := a.cluster.self()
	record := a.record
	record.Backends = a.index.backendsOf(self)
	value, _ := json.Marshal(record) // plain values
	if a.amendments == 0 && bytes.Equal(value, a.written) {
		return
	}

	// An amendment can overtake its record, so it must not fit any other record.
	if a.amendments > 0 || len(value) > smallRecord {
		a.record.Edition++
		record.Edition++
		value, _ = json.Marshal(record) // plain values
	}
	a.amendments = 0
	a.amendmentSize = 0

	a.written = value
	a.nextRewrite = time.Now().Add(time.Duration(len(value)) * time.Second / rewriteRate)
	_ = a.cluster.records.Set(peerKey+self.String(), value, gossip.WhileMember())

	// The amendments of a large record overwrite the obsolete keys instead.
	for ; len(value) <= smallRecord && a.amendmentKeys > 0; a.amendmentKeys-- {
		a.cluster.erase(amendmentKey(self, a.record.Run, a.amendmentKeys-1))
	}
}

// noteReader records whether another peer is a member that ignores amendments.
func (a *announcer) noteReader(name peer.Name, old bool) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if !old {
		delete(a.oldReaders, name)
		return
	}
	a.oldReaders[name] = true
	chans.Wake(a.behind)
}

// serveOldReaders folds the amendments into the record while a member needs that, until ctx is done.
func (a *announcer) serveOldReaders(ctx context.Context) {
	for {
		select {
		case <-a.behind:
		case <-ctx.Done():
			return
		}

		a.mu.Lock()
		pause := time.Until(a.nextRewrite)
		a.mu.Unlock()
		_ = backoff.Sleep(ctx, pause) // the select notices that ctx is done

		a.mu.Lock()
		if a.amendments > 0 && len(a.oldReaders) > 0 {
			a.publishRecord()
		}
		a.mu.Unlock()
	}
}

// isOutdated reports whether a key holds a virtual address of a previous Registry of this peer. Such a key
// does not expire if that Registry was closed, because the peer has remained a member.
func (a *announcer) isOutdated(key string) bool {
	self := a.cluster.self()
	if !strings.HasPrefix(key, peerKey+self.String()+"/") {
		return false
	}

	record := a.current()
	return !strings.HasPrefix(key, heldPrefix(self, record.Run))
}

// dropOldGateway deletes the offers that a previous run has left in the map, if this run has no offers.
func (a *announcer) dropOldGateway() {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.record.isGateway() {
		a.publishGateway()
	}
}

// publishGateway writes the lasting copy of this peer's offers. The caller holds mu.
func (a *announcer) publishGateway() {
	key := gatewayKey + a.cluster.self().String()
	value, _ := json.Marshal(peerRecord{Routes: a.record.Routes, Nickname: a.record.Nickname, RouteLog: a.record.RouteLog}) // plain values
	switch old, exists := a.cluster.records.Get(key); {
	case a.record.isGateway() && !bytes.Equal(old, value):
		_ = a.cluster.records.Set(key, value)
	case !a.record.isGateway() && exists:
		_ = a.cluster.records.Delete(key)
	}
}
