package network

import (
	"bytes"
	"encoding/json"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// runPrefix begins peerRecord.Run. Release 0.9 falls back to older protocols unless the record of
// every member begins with the field "run" and this prefix.
const runPrefix = "m"

// peerRecord announces that a peer has a Registry, and the peer's part in services and routes.
type peerRecord struct {
	// Run is random for each run of the peer. It is part of the keys of the peer's virtual addresses, because
	// on some buses the keys of a previous run stay in the map. It must be the first field; see runPrefix.
	Run        string        `json:"run,omitempty"`
	Unenforced string        `json:"unenforced,omitempty"`
	Backends   []Backend     `json:"backends,omitempty"`
	Held       []heldAddr    `json:"held,omitempty"` // in the map, each address has its own key instead
	Routes     []offerRecord `json:"routes,omitempty"`
	Nickname   string        `json:"nickname,omitempty"` // only with Routes, to name a gateway that has left
	RouteLog   routeLog      `json:"routeLog,omitzero"`
}

// isGateway reports whether the peer has routes, or has had some.
func (p peerRecord) isGateway() bool { return len(p.Routes)+len(p.RouteLog.Changes) > 0 }

// valid returns the record without its invalid entries.
func (p peerRecord) valid() peerRecord {
	p.Backends = slices.DeleteFunc(p.Backends, Backend.invalid)
	p.Held = slices.DeleteFunc(p.Held, heldAddr.invalid)
	p.Routes = validOffers(p.Routes)
	p.RouteLog = p.RouteLog.valid()
	return p
}

// heldPrefix returns the prefix of the keys of a peer's virtual addresses. Each address has its own key, so that a
// change does not send the addresses of a day's ended services again.
func heldPrefix(name peer.Name, run string) string { return peerKey + name.String() + "/" + run + "/" }

// readRecord returns the record of a peer, together with its virtual addresses, from one snapshot of the map.
func (c *cluster) readRecord(name peer.Name) (record peerRecord, exists bool, err error) {
	var prefix string
	for key, value := range c.records.Prefix(peerKey + name.String()) {
		var h heldAddr
		switch {
		case key == peerKey+name.String(): // it is the first key
			if err := json.Unmarshal(value, &record); err != nil {
				return peerRecord{}, true, err
			}
			exists = true
			prefix = heldPrefix(name, record.Run)
			record.Held = nil // release 0.9 repeats some of the addresses here
		case exists && strings.HasPrefix(key, prefix) && json.Unmarshal(value, &h) == nil:
			record.Held = append(record.Held, h)
		}
	}
	return record, exists, nil
}

// announcer publishes this peer's record, to which the services and the gateways contribute.
type announcer struct {
	cluster *cluster

	mu        sync.Mutex
	record    peerRecord // its slices are never modified
	size      int        // the length of its encoding with all addresses
	written   []byte     // the record in the map
	heldInMap map[netip.Addr]heldAddr
}

// current returns the record and the length of its encoding.
func (a *announcer) current() (peerRecord, int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.record, a.size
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
	a.publishHeld()
	a.publishRecord()
	a.publishGateway()
}

// publishHeld writes the virtual addresses that have changed. The caller holds mu.
func (a *announcer) publishHeld() {
	prefix, old := heldPrefix(a.cluster.self(), a.record.Run), a.heldInMap
	a.heldInMap = make(map[netip.Addr]heldAddr, len(a.record.Held))
	for _, h := range a.record.Held {
		addr := h.Addr.Addr()
		if old[addr] != h {
			a.cluster.set(prefix+addr.String(), h)
		}
		a.heldInMap[addr] = h
		delete(old, addr)
	}
	for addr := range old {
		a.cluster.erase(prefix + addr.String())
	}
}

// publishRecord writes the record, without its virtual addresses, if it has changed. The caller holds mu.
func (a *announcer) publishRecord() {
	record := a.record
	whole, _ := json.Marshal(record) // plain values
	a.size = len(whole)

	record.Held = nil
	value, _ := json.Marshal(record) // plain values
	if !bytes.Equal(value, a.written) {
		a.written = value
		_ = a.cluster.records.Set(peerKey+a.cluster.self().String(), value, gossip.WhileMember())
	}
}

// isOutdated reports whether a key holds a virtual address of a previous Registry of this peer. Such a key
// does not expire if that Registry was closed, because the peer has remained a member.
func (a *announcer) isOutdated(key string) bool {
	self := a.cluster.self()
	if !strings.HasPrefix(key, peerKey+self.String()+"/") {
		return false
	}

	record, _ := a.current()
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
