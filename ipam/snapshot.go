package ipam

import (
	"maps"
	"sync"
	"time"

	"github.com/overweave/overweave/ipam/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// A snapshot is a committed state that is ready to be gossiped. It caches its encoding.
type snapshot struct {
	state     wire.State
	announced uint64 // core.announced at that time

	mu      sync.Mutex // guards encoded and at
	encoded []byte
	at      time.Time
}

// An encoding contains a timestamp, so it is cached only for encodingAge. If it also contains the
// age of our last contact, it is cached only for contactAge, because the receiver computes its
// lease from that age.
const (
	encodingAge = 30 * time.Second
	contactAge  = time.Second
)

func (v *snapshot) encode(now time.Time, form wire.Codec, runs func() map[peer.Name]peer.UID) []byte {
	v.mu.Lock()
	defer v.mu.Unlock()
	keep := encodingAge
	if !v.state.Contact.IsZero() {
		keep = contactAge
	}
	if v.encoded == nil || now.Sub(v.at) > keep {
		s := v.state
		s.Now, s.Runs = now.Unix(), runs()
		v.encoded, v.at = form.EncodeState(s), now
	}
	return v.encoded
}

func (a *Allocator) encoded() []byte {
	return a.published.Load().encode(a.now(), a.codec, a.support.list)
}

// snapshot returns the state to gossip. It returns last if nothing has changed.
func (c *core) snapshot(last *snapshot) *snapshot {
	sameRing := last != nil && c.hasRing() && last.state.Ring == c.ring && last.state.Standing == c.standing()
	if sameRing && last.announced == c.announced && maps.Equal(last.state.Nicknames, c.nicknames) {
		return last
	}
	return &snapshot{state: c.gossiped(), announced: c.announced}
}
