package topology

import (
	"sync/atomic"

	"github.com/overweave/overweave/mesh/peer"
)

// Stamp identifies one version of a peer's entry.
type Stamp struct {
	Name    peer.Name
	UID     peer.UID
	Version uint64
}

// covers reports whether s is at least as new as e.
func (s Stamp) covers(e *Entry) bool {
	return s.Version > e.Version || s.Version == e.Version && s.UID >= e.UID
}

// Normalize truncates an overlong nickname and clears an unused short ID. Call it before the entry
// is shared.
func (e *Entry) Normalize() {
	if len(e.Nickname) > MaxNickname {
		e.Nickname = e.Nickname[:MaxNickname]
	}
	if !e.HasShortID {
		e.ShortID = 0
	}
}

const (
	// MaxNickname is the maximum length of a nickname in bytes. Longer nicknames are truncated.
	MaxNickname = 255
	// MaxVersion is a version that no peer reaches by counting. Entries at or above it are ignored,
	// because their owner could never supersede them. A forged entry just below the limit still blocks
	// its owner until the owner has left the mesh and rejoined.
	MaxVersion = 1 << 62
)

// Entry is the known state of one peer. Entries are immutable: an update replaces the whole entry.
type Entry struct {
	Name       peer.Name
	UID        peer.UID // 0 in a placeholder for a peer that is known only from a connection list
	Version    uint64
	Nickname   string
	ShortID    peer.ShortID
	HasShortID bool
	Port       uint16 // listening port; 0 if unknown, as for Weave Net peers
	Inherited  bool   // Details stems from an earlier version
	Conns      ConnList
	Details    Details

	Gob atomic.Pointer[[]byte] // caches the entry in Weave Net's encoding
}

// clone returns a copy without the cached encoding, which may be modified until it is shared.
func (e *Entry) clone() *Entry {
	return &Entry{
		Name: e.Name, UID: e.UID, Version: e.Version, Nickname: e.Nickname, ShortID: e.ShortID, HasShortID: e.HasShortID,
		Port: e.Port, Inherited: e.Inherited, Conns: e.Conns, Details: e.Details,
	}
}

// hash returns the entry's contribution to the digest of a topology.
func (e *Entry) hash() uint64 {
	h := mix(uint64(e.Name)) ^ mix(e.Version+0x9e3779b97f4a7c15)*3 ^ mix(uint64(e.UID)+0x7f4a7c159e3779b9)*5
	return mix(h)
}

func mix(v uint64) uint64 {
	v ^= v >> 32
	v *= 0xd6e8feb86659fd93
	v ^= v >> 32
	v *= 0xd6e8feb86659fd93
	return v ^ v>>32
}

// Supersedes reports whether e is newer than old (section 4.2 of docs/protocol/weavenet-mesh.md).
func (e *Entry) Supersedes(old *Entry) bool {
	switch {
	case e.Version != old.Version:
		return e.Version > old.Version
	case e.UID != old.UID:
		return e.UID > old.UID
	case e.HasShortID != old.HasShortID:
		return e.HasShortID
	default:
		return e.HasDetails() && !old.HasDetails()
	}
}
