package wire

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"slices"

	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/peer"
)

// Kinds of delta messages, which peers exchange if both announced keyDelta. A message consists of
// TagDelta, the kind and a body. Names are raw bytes, fixed-size numbers are big-endian, and other
// numbers are varints. Receivers ignore kinds that they do not know.
const (
	DeltaEntries  = 1  // entries
	DeltaDigest   = 2  // hash (8), number of peers
	DeltaVersions = 3  // for each peer: name (6), UID (8), version
	DeltaWant     = 4  // for each requested entry: name (6)
	DeltaEager    = 5  // no body; the link is now eager in both directions
	DeltaGoodbye  = 6  // reason (1); the sender is closing the connection
	DeltaLazy     = 7  // no body; the link is now lazy in both directions
	DeltaPing     = 8  // up to MaxPing bytes to be echoed
	DeltaPong     = 9  // the body of a DeltaPing
	DeltaKnown    = 10 // for each peer whose entry the sender has: name (6)
	DeltaAlive    = 11 // a heartbeat for a watcher; a body means that no more will follow
	DeltaDetails  = 12 // like DeltaWant, but only for entries that the receiver has with their details
	DeltaVerdict  = 16 // first message if both ends sent keySince; empty, or why the receiver is refused
	DeltaRekey    = 20 // a step of a rekey (1) and its data; see package auth
)

// MaxPing is the maximum length of a ping that is answered.
const MaxPing = 16

// Reasons of DeltaGoodbye.
const goodbyeLimit = 1

const (
	entryHasShortID = 1 << 0
	entryHasPort    = 1 << 1
	entryHasDetails = 1 << 2 // sent only to peers that announced keyMember
)

// maxEntryHead is the maximum size of an encoded entry without its nickname, connections and details.
const maxEntryHead = peer.NameSize + 8 + 3*binary.MaxVarintLen64 + 1 + 2 + 2 + 1

// AppendEntry appends an entry in the form of DeltaEntries. details tells whether the receiver
// supports them.
func AppendEntry(b []byte, e *topology.Entry, details bool) []byte {
	b = e.Name.AppendBytes(b)
	b = binary.BigEndian.AppendUint64(b, uint64(e.UID))
	b = binary.AppendUvarint(b, e.Version)
	flags := byte(0)
	if e.HasShortID {
		flags |= entryHasShortID
	}
	if e.Port != 0 {
		flags |= entryHasPort
	}
	if details && e.HasDetails() {
		flags |= entryHasDetails
	}
	b = append(b, flags)
	if e.HasShortID {
		b = binary.BigEndian.AppendUint16(b, uint16(e.ShortID))
	}
	if e.Port != 0 {
		b = binary.BigEndian.AppendUint16(b, e.Port)
	}
	b = append(b, byte(len(e.Nickname)))
	b = append(b, e.Nickname...)
	b = binary.AppendUvarint(b, uint64(len(e.Conns)))
	b = append(b, e.Conns...)
	if flags&entryHasDetails != 0 {
		b = append(binary.AppendUvarint(b, uint64(len(e.Details))), e.Details...)
	}
	return b
}

// cursor reads fields from the front of a message. After the first error it sets bad and returns
// zeros.
type cursor struct {
	b   []byte
	bad bool
}

func (c *cursor) next(n uint64) []byte {
	if n > uint64(len(c.b)) {
		c.b, c.bad = nil, true
		return make([]byte, min(n, 8)) // large enough for every fixed field
	}
	out := c.b[:n:n]
	c.b = c.b[n:]
	return out
}

func (c *cursor) uvarint() uint64 {
	v, n := binary.Uvarint(c.b)
	if n <= 0 {
		c.b, c.bad = nil, true
		return 0
	}
	c.b = c.b[n:]
	return v
}

func (c *cursor) name() peer.Name {
	n, err := peer.FromBytes(c.next(peer.NameSize))
	if err != nil {
		c.b, c.bad = nil, true
	}
	return n
}

func (c *cursor) uid() peer.UID { return peer.UID(binary.BigEndian.Uint64(c.next(8))) }

// ParseEntries parses the body of DeltaEntries. known returns the local entry of a peer, or nil.
// Entries that do not supersede the local entry are skipped and returned in old. The result shares
// no memory with b.
func ParseEntries(b []byte, known func(peer.Name) *topology.Entry) (fresh []*topology.Entry, old []topology.Stamp, err error) {
	c := cursor{b: b}
	for len(c.b) > 0 {
		if len(fresh)+len(old) == topology.MaxPeers {
			return nil, nil, reason.ErrTooMany
		}
		head := topology.Entry{Name: c.name(), UID: c.uid(), Version: c.uvarint()}
		flags := c.next(1)[0]
		head.HasShortID = flags&entryHasShortID != 0
		if head.HasShortID {
			head.ShortID = peer.ShortID(binary.BigEndian.Uint16(c.next(2)))
		}
		if flags&entryHasPort != 0 {
			head.Port = binary.BigEndian.Uint16(c.next(2))
		}
		rest := c.b
		nickname := len(c.next(uint64(c.next(1)[0])))
		conns := len(c.next(c.uvarint()))
		connsEnd, details := len(rest)-len(c.b)-1, 0
		if flags&entryHasDetails != 0 {
			details = len(c.next(c.uvarint()))
			head.Details = "?" // Supersedes only needs to know that there are details
		}
		if c.bad || head.ShortID > peer.MaxShortID {
			return nil, nil, fmt.Errorf("%w: topology delta", reason.ErrMalformed)
		}
		if have := known(head.Name); have != nil && !head.Supersedes(have) {
			old = append(old, topology.Stamp{Name: head.Name, UID: head.UID, Version: head.Version})
			continue
		}
		text := string(rest[1 : len(rest)-len(c.b)]) // one copy for all three, as there are many entries
		list := topology.ConnList(text[connsEnd-conns : connsEnd])
		if err := list.Check(); err != nil {
			return nil, nil, err
		}
		head.Details = topology.Details(text[len(text)-details:])
		if flags&entryHasDetails != 0 && !head.Details.Valid() {
			return nil, nil, fmt.Errorf("%w: details of peer %s", reason.ErrMalformed, head.Name)
		}
		fresh = append(fresh, &topology.Entry{
			Name: head.Name, UID: head.UID, Version: head.Version, Nickname: text[:nickname], Port: head.Port,
			ShortID: head.ShortID, HasShortID: head.HasShortID, Conns: list, Details: head.Details,
		})
	}
	return fresh, old, nil
}

func appendStamp(b []byte, e *topology.Entry) []byte {
	b = e.Name.AppendBytes(b)
	b = binary.BigEndian.AppendUint64(b, uint64(e.UID))
	return binary.AppendUvarint(b, e.Version)
}

// ParseStamps parses the body of DeltaVersions. The result is sorted by name and has no duplicates.
func ParseStamps(b []byte) ([]topology.Stamp, error) {
	c := cursor{b: b}
	stamps := make([]topology.Stamp, 0, min(len(b)/15, topology.MaxPeers))
	for len(c.b) > 0 {
		if len(stamps) == topology.MaxPeers {
			return nil, reason.ErrTooMany
		}
		stamps = append(stamps, topology.Stamp{Name: c.name(), UID: c.uid(), Version: c.uvarint()})
	}
	if c.bad {
		return nil, fmt.Errorf("%w: topology versions", reason.ErrMalformed)
	}
	slices.SortFunc(stamps, func(a, b topology.Stamp) int { return cmp.Compare(a.Name, b.Name) })
	return slices.CompactFunc(stamps, func(a, b topology.Stamp) bool { return a.Name == b.Name }), nil
}

// ParseNames parses the body of DeltaWant or DeltaKnown.
func ParseNames(b []byte) ([]peer.Name, error) {
	c := cursor{b: b}
	names := make([]peer.Name, 0, min(len(b)/peer.NameSize, topology.MaxPeers))
	for len(c.b) > 0 {
		if len(names) == topology.MaxPeers {
			return nil, reason.ErrTooMany
		}
		names = append(names, c.name())
	}
	if c.bad {
		return nil, fmt.Errorf("%w: topology names", reason.ErrMalformed)
	}
	return names, nil
}

// GoodbyeMessage returns the DeltaGoodbye that a peer sends when it has too many connections.
func GoodbyeMessage() []byte { return []byte{TagDelta, DeltaGoodbye, goodbyeLimit} }

// AliveMessage returns a DeltaAlive. more tells whether further heartbeats will follow.
func AliveMessage(more bool) []byte {
	if more {
		return []byte{TagDelta, DeltaAlive}
	}
	return []byte{TagDelta, DeltaAlive, 0}
}

// WantMessage returns a DeltaWant that requests the entries of the named peers.
func WantMessage(names []peer.Name) []byte { return namesMessage(DeltaWant, names) }

// DetailsMessage returns a DeltaDetails that requests the details of the named peers.
func DetailsMessage(names []peer.Name) []byte { return namesMessage(DeltaDetails, names) }

func namesMessage(kind byte, names []peer.Name) []byte {
	b := []byte{TagDelta, kind}
	for _, n := range names {
		b = n.AppendBytes(b)
	}
	return b
}

// AppendDelta appends one DeltaEntries message to b and returns the entries that did not fit.
func AppendDelta(b []byte, entries []*topology.Entry, details bool) (msg []byte, rest []*topology.Entry) {
	n, size := fitting(entries, func(e *topology.Entry) int { return maxEntryHead + len(e.Nickname) + len(e.Conns) + len(e.Details) })
	b = append(slices.Grow(b, 2+size), TagDelta, DeltaEntries)
	for _, e := range entries[:n] {
		b = AppendEntry(b, e, details)
	}
	return b, entries[n:]
}

// DigestMessage returns a DeltaDigest.
func DigestMessage(d topology.Digest) []byte {
	b := binary.BigEndian.AppendUint64([]byte{TagDelta, DeltaDigest}, d.Hash)
	return binary.AppendUvarint(b, uint64(d.Peers))
}

// ParseDigest parses the body of DeltaDigest.
func ParseDigest(body []byte) (topology.Digest, error) {
	c := cursor{b: body}
	hash, n := binary.BigEndian.Uint64(c.next(8)), c.uvarint()
	if c.bad || n > math.MaxInt32 {
		return topology.Digest{}, fmt.Errorf("%w: topology digest", reason.ErrMalformed)
	}
	return topology.Digest{Hash: hash, Peers: int(n)}, nil
}

// VersionsMessage returns a DeltaVersions with the stamps of entries.
func VersionsMessage(entries []*topology.Entry) []byte {
	b := append(make([]byte, 0, 2+len(entries)*(peer.NameSize+8+3)), TagDelta, DeltaVersions)
	for _, e := range entries {
		b = appendStamp(b, e)
	}
	return b
}

// KnownMessage returns a DeltaKnown with the names of all entries that are not placeholders.
func KnownMessage(entries []*topology.Entry) []byte {
	b := append(make([]byte, 0, 2+len(entries)*peer.NameSize), TagDelta, DeltaKnown)
	for _, e := range entries {
		if e.UID != 0 {
			b = e.Name.AppendBytes(b)
		}
	}
	return b
}
