package dns

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/format/cursor"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
)

// This file replaces the entries that a table remembers from its previous run.
//
// Gossip confirms or removes nearly all of them, one by one. It cannot remove an entry whose origin has
// restarted without it, because no peer has a tombstone, and a message does not say whether it is a complete
// table. The table therefore asks the origin of any remaining entry for a list of its entries. Section 9.6 of
// docs/protocol/weavenet-dns.md specifies the messages.

// The first byte of a unicast.
const (
	listRequest  = 1
	listResponse = 2
)

const (
	// verifyInterval is how often the origins of remembered entries are checked. It gives gossip a head
	// start, so that a request is rarely needed.
	verifyInterval = 250 * time.Millisecond
	// requestInterval is the time between two requests to a peer. It also limits how long a unicast may block.
	requestInterval = time.Second
	// maxRequests is the number of unanswered requests after which a reachable peer is taken to run Weave Net.
	// Gossip has had enough time to deliver its entries by then.
	maxRequests = 5
)

// remember stores e as a remembered entry, unless the table has received the entry or remembers a newer version.
func (r *records) remember(e Entry) {
	if old := r.all[e.key()]; old == nil || old.remembered && e.newerThan(old.Entry) {
		r.setRemembered(r.store(e), true)
	}
}

// setRemembered sets rec.remembered, and updates the counts.
func (r *records) setRemembered(rec *record, remembered bool) {
	if rec.remembered == remembered {
		return
	}
	rec.remembered = remembered
	change := -1
	if remembered {
		change = 1
	}
	r.allRemembered += change
	r.remembered[rec.Origin] += change
	if r.remembered[rec.Origin] == 0 {
		delete(r.remembered, rec.Origin)
		r.touched(rec.Origin) // the file has the age of remembered entries
	}
}

// rememberAll stores those entries as remembered for which accept returns true. It calls accept with t.mu held.
func (t *Table) rememberAll(entries []Entry, accept func(Entry) bool) {
	for batch := range slices.Chunk(entries, batchSize) {
		t.mu.Lock()
		for _, e := range batch {
			if len(t.recs.all) < t.cfg.MaxEntries && accept(e) {
				t.recs.remember(e)
			}
		}
		t.mu.Unlock()
	}
}

// reviseRemembered applies received entries whose origins are not members to the remembered entries of
// those origins. An origin may have changed its names while this peer was down, and may be restarting now.
func (t *Table) reviseRemembered(entries []Entry) {
	if t.file != nil {
		t.rememberAll(entries, func(e Entry) bool { return t.recs.remembered[e.Origin] > 0 })
	}
}

// dropRemembered drops the remembered entries of an origin.
func (t *Table) dropRemembered(origin peer.Name) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.recs.remembered[origin] == 0 {
		return
	}
	for rec := range t.recs.origins[origin] {
		if rec.remembered {
			t.recs.drop(rec)
		}
	}
}

func (t *Table) hasRemembered(origin peer.Name) bool {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.recs.remembered[origin] > 0
}

func (t *Table) rememberedOrigins() []peer.Name {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return slices.Collect(maps.Keys(t.recs.remembered))
}

// verifyRemembered requests the entries of the members that have remembered entries. It returns when no
// remembered entry is left, or when ctx is done.
func (t *Table) verifyRemembered(ctx context.Context) {
	type attempts struct {
		count int
		last  time.Time
	}
	requests := map[peer.Name]attempts{}
	for backoff.Sleep(ctx, verifyInterval) == nil {
		origins := t.rememberedOrigins()
		if len(origins) == 0 {
			return
		}
		for _, origin := range origins {
			switch sent := requests[origin]; {
			case !t.isMember(origin):
				delete(requests, origin)
			case time.Since(sent.last) < requestInterval:
			case sent.count >= maxRequests && t.recs.presence.Of(origin).State == presence.Present:
				t.dropRemembered(origin)
			default:
				requests[origin] = attempts{sent.count + 1, time.Now()}
				t.unicast(ctx, origin, []byte{listRequest})
			}
		}
	}
}

func (t *Table) unicast(ctx context.Context, to peer.Name, msg []byte) {
	t.joining.Wait()
	ctx, cancel := context.WithTimeout(ctx, requestInterval)
	defer cancel()
	_ = t.state.sender.Unicast(ctx, to, msg) // the request is repeated
}

// onUnicast handles a request or a response. It ignores other messages, which a later release may send.
func (t *Table) onUnicast(from peer.Name, msg []byte) error {
	if len(msg) == 0 || from == t.self {
		return nil
	}
	switch msg[0] {
	case listRequest:
		if response := t.appendLive([]byte{listResponse}, t.self); len(response) <= gossip.MaxMessage {
			t.unicast(context.Background(), from, response)
		}
	case listResponse:
		return t.mergeList(from, msg[1:])
	}
	return nil
}

// mergeList replaces the remembered entries of an origin with the list that the origin has sent.
func (t *Table) mergeList(origin peer.Name, list []byte) error {
	now := t.cfg.Now().Unix()
	entries, err := t.decodeList(origin, list, now)
	if err != nil {
		t.counts.malformed.Add(1)
		return err
	}
	if t.isMember(origin) {
		t.mergeAll(entries, now)
		t.dropRemembered(origin)
	}
	return nil
}

// appendLive appends the live entries of an origin to b.
func (t *Table) appendLive(b []byte, origin peer.Name) []byte {
	t.mu.RLock()
	defer t.mu.RUnlock()
	for rec := range t.recs.origins[origin] {
		if rec.Live() {
			b = appendEntry(b, rec.Entry)
		}
	}
	return b
}

// decodeList is the inverse of appendLive. It skips IPv6 addresses unless Config.IPv6 is set. now is in Unix seconds.
func (t *Table) decodeList(origin peer.Name, list []byte, now int64) (entries []Entry, err error) {
	for r := cursor.New(list); r.Len() > 0; {
		e := readEntry(&r)
		e.Addr = e.Addr.Unmap()
		if r.Bad() || e.Origin != origin || !e.Live() || !e.valid(now) {
			return nil, fmt.Errorf("%w: invalid entry in the list of peer %s", errMalformed, origin)
		}
		if e.Addr.Is4() || t.cfg.IPv6 {
			entries = append(entries, e)
		}
	}
	return entries, nil
}
