package network

import (
	"encoding/json"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/peer"
)

// This file reads the records of other peers from the map into the roster and the index.

// A reading is what the map says about a peer.
type reading struct {
	exists    bool
	record    peerRecord // without virtual addresses; it has its backends only if it is fresh
	fresh     bool       // the record comes from the map, and not from the roster
	addresses serviceChange
}

// refresh reads the record of another peer from the map, and returns its new backends. keys lists
// the peer's keys that have changed; nil means any key. It takes the lock before it reads the map,
// so that it cannot overwrite a newer record from a concurrent call.
func (r *roster) refresh(name peer.Name, keys []string) (added []Backend) {
	if name == r.cluster.self() {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()

	p, known := r.peers[name]
	read, ok := r.readKeys(p, keys)
	if !ok {
		read, ok = r.readAll(name, p.Run)
	}
	if !ok {
		return nil
	}

	r.own.noteReader(name, read.exists && !strings.HasPrefix(read.record.Run, runPrefix))
	if !read.exists {
		if known {
			p.announcing = false
			p.outdated = false
			r.put(p)
		}
		return nil
	}

	change := read.addresses
	change.Removed, change.Added = r.readBackends(name, p.peerRecord, &read)
	change = r.index.apply(name, change)

	if read.fresh {
		read.record, p.outdated = keepNewerRoutes(read.record, p.peerRecord)
		if p.outdated {
			chans.Wake(r.outdated)
		}
	}
	p.name = name
	p.peerRecord = read.record
	p.announcing = true

	switch backends, held := r.index.count(name); {
	case backends+held > 0 || p.isGateway():
		r.put(p)
		r.noteChange(name, change)
	case known:
		r.drop(name)
	default:
		r.index.drop(name)
	}
	return change.Added
}

// readKeys reads only some keys of a peer. It returns false if they do not tell the whole change.
func (r *roster) readKeys(p peerState, keys []string) (read reading, ok bool) {
	if !p.announcing || keys == nil {
		return reading{}, false
	}
	read = reading{exists: true, record: p.peerRecord}

	recordKey, prefix := peerKey+p.name.String(), heldPrefix(p.name, p.Run)
	for _, key := range keys {
		if key == recordKey {
			value, _ := r.cluster.records.Get(key)
			record, err := parseRecord(value)
			if err != nil || record.Run != p.Run {
				return reading{}, false
			}
			read.record = record
			read.fresh = true
			continue
		}

		text, _ := strings.CutPrefix(key, prefix)
		addr, err := netip.ParseAddr(text)
		if err != nil { // an amendment, or a key of another run
			continue
		}

		value, exists := r.cluster.records.Get(key)
		h, valid := parseHeld(value, addr)
		switch {
		case valid:
			read.addresses.Held = append(read.addresses.Held, h)
		case exists: // the peer has erased it
			read.addresses.Released = append(read.addresses.Released, addr)
		case r.index.heldAt(p.name, addr) != heldAddr{}:
			// The keys also vanish when the peer leaves, and then it keeps its addresses.
			return reading{}, false
		}
	}
	return read, true
}

// readAll reads the record of a peer and all its virtual addresses from one snapshot of the map.
// It returns false if the record is malformed. lastRun is the run of the previous record.
func (r *roster) readAll(name peer.Name, lastRun string) (read reading, ok bool) {
	var prefix string
	held := map[netip.Addr]heldAddr{}
	for key, value := range r.cluster.records.Prefix(peerKey + name.String()) {
		if key == peerKey+name.String() { // it is the first key
			record, err := parseRecord(value)
			if err != nil {
				return reading{}, false
			}
			read = reading{exists: true, record: record, fresh: true}
			prefix = heldPrefix(name, record.Run)
			continue
		}
		if !read.exists {
			break
		}

		text, _ := strings.CutPrefix(key, prefix)
		if addr, err := netip.ParseAddr(text); err == nil {
			if h, valid := parseHeld(value, addr); valid {
				held[addr] = h
			}
		}
	}
	if !read.exists {
		return read, true
	}

	before := r.index.heldBy(name)
	for _, h := range before {
		if _, stays := held[h.Addr.Addr()]; !stays {
			read.addresses.Released = append(read.addresses.Released, h.Addr.Addr())
		}
	}
	read.addresses.Held = slices.Collect(maps.Values(held))

	if read.record.Run != lastRun {
		r.noteRejoined(name, before, read.addresses.Held)
	}
	return read, true
}

// readBackends returns how the backends of a peer differ from the index, which has the backends of
// the record last. It takes the backends out of the record that was read.
func (r *roster) readBackends(name peer.Name, last peerRecord, read *reading) (removed, added []Backend) {
	record, backends := &read.record, map[Backend]bool{}
	listed := record.Backends
	record.Backends = nil

	// An edition with an amendment has only one list, which the index includes already.
	sameList := last.Amended > 0 && record.Run == last.Run && record.Edition == last.Edition
	if read.fresh && !sameList {
		for _, b := range listed {
			backends[b] = true
		}
		r.cluster.readAmendments(name, record, backends)

		maps.DeleteFunc(backends, func(_ Backend, present bool) bool { return !present })
		return r.index.compareBackends(name, backends)
	}

	record.Amended = last.Amended
	r.cluster.readAmendments(name, record, backends)
	for b, present := range backends {
		if present {
			added = append(added, b)
		} else {
			removed = append(removed, b)
		}
	}
	return removed, added
}

// noteChange has a change of a peer's services stored and derived. The caller holds mu.
func (r *roster) noteChange(name peer.Name, change serviceChange) {
	if change.len() == 0 {
		return
	}

	r.store.noteChange(name, change)
	chans.Wake(r.changed)
	r.stale.setServices()
}

// parseRecord decodes the record of another peer, and omits its invalid entries.
func parseRecord(value []byte) (record peerRecord, err error) {
	if err := json.Unmarshal(value, &record); err != nil {
		return peerRecord{}, err
	}

	record.Held = nil // release 0.9 repeats some of the addresses here
	record.Amended = 0
	return record.valid(), nil
}

// parseHeld decodes the value of the key for a virtual address.
func parseHeld(value []byte, addr netip.Addr) (h heldAddr, valid bool) {
	if json.Unmarshal(value, &h) != nil || h.invalid() || h.Addr.Addr() != addr {
		return heldAddr{}, false
	}
	return h, true
}
