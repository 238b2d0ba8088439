package wire

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"slices"

	"github.com/overweave/overweave/internal/format/cursor"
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
	DeltaOffer    = 13 // length (1) and name of a channel, hash of the sender's digest (8)
	DeltaPull     = 14 // length (1) and name of a channel, the sender's digest; may be empty
	DeltaVerdict  = 16 // first message if both ends sent keySince; empty, a free short ID (2), or why the receiver is refused
	DeltaRekey    = 20 // a step of a rekey (1) and its data; see package auth

	// These kinds are sent only to peers that announced keyRestart. The body is a Stop.
	DeltaStop          = 21 // the peer is about to stop
	DeltaStopConfirmed = 22 // the sender and the peers behind it hold their frames for the peer
)

// MaxPing is the maximum length of a ping that is answered.
const MaxPing = 16

// Reasons of DeltaGoodbye.
const (
	GoodbyeLimit   = 1 // the sender has too many connections
	GoodbyeSurplus = 2 // a sparse mesh does not need the connection
	GoodbyeRefused = 3 // the sender's application does not admit the receiver; replaces DeltaVerdict
	GoodbyeCluster = 4 // the receiver belongs to another cluster; replaces DeltaVerdict
)

const (
	entryHasShortID = 1 << 0
	entryHasPort    = 1 << 1
	entryHasDetails = 1 << 2 // sent only to peers that announced keyMember
	entryIsPatch    = 1 << 3 // sent only to peers that announced keyPatch
)

// maxEntryHead is the maximum size of an encoded entry without its nickname, connections and details.
const maxEntryHead = peer.NameSize + 8 + 3*binary.MaxVarintLen64 + 1 + 2 + 2 + 1

// AppendEntry appends an entry in the form of DeltaEntries. Unless patch is nil, it takes the place of
// the connection list.
func AppendEntry(b []byte, e *topology.Entry, patch *topology.Patch) []byte {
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
	if e.HasDetails() {
		flags |= entryHasDetails
	}
	if patch != nil {
		flags |= entryIsPatch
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
	if patch != nil {
		b = binary.BigEndian.AppendUint32(appendText(appendText(b, patch.Set), patch.Removed), patch.Sum)
	} else {
		b = appendText(b, e.Conns)
	}
	if flags&entryHasDetails != 0 {
		b = appendText(b, e.Details)
	}
	return b
}

func appendText[T ~string | ~[]byte](b []byte, text T) []byte {
	return append(binary.AppendUvarint(b, uint64(len(text))), text...)
}

func readName(c *cursor.Reader) peer.Name {
	name := peer.Name(c.BigEndian(peer.NameSize))
	c.Require(name.IsValid())
	return name
}

// Entries is the content of a topology update, sorted by how it relates to the local topology.
type Entries struct {
	Fresh  []*topology.Entry
	Old    []topology.Stamp // entries that do not supersede the local entry, and were not decoded
	Missed []topology.Stamp // newer entries whose patch does not fit the local entry
}

// maxPatched limits the bytes of the lists that one message may patch, and so the work that a small
// message can cause. It is enough for 64 peers with 600 connections each.
const maxPatched = 512 << 10

// ParseEntries parses the body of DeltaEntries. known returns the local entry of a peer, or nil. The
// result shares no memory with b.
func ParseEntries(b []byte, known func(peer.Name) *topology.Entry) (got Entries, err error) {
	c := cursor.New(b)
	var scratch []byte
	budget := maxPatched
	for n := 0; c.Len() > 0; n++ {
		if n == topology.MaxPeers {
			return Entries{}, reason.ErrTooMany
		}
		var raw rawEntry
		raw.read(&c)
		if c.Bad() || raw.head.ShortID > peer.MaxShortID {
			return Entries{}, fmt.Errorf("%w: topology delta", reason.ErrMalformed)
		}
		have := known(raw.head.Name)
		if have != nil && !raw.head.Supersedes(have) {
			got.Old = append(got.Old, raw.head.Stamp())
			continue
		}
		if raw.flags&entryIsPatch != 0 {
			fits := false
			if have != nil && len(have.Conns) <= budget {
				scratch, fits = raw.patch.Apply(scratch[:0], have.Conns)
				raw.conns, budget = scratch, budget-len(have.Conns)
			}
			if !fits {
				got.Missed = append(got.Missed, raw.head.Stamp())
				continue
			}
		}
		e, err := raw.entry()
		if err != nil {
			return Entries{}, err
		}
		got.Fresh = append(got.Fresh, e)
	}
	return got, nil
}

// A rawEntry is an entry whose fields of variable length still refer to the message.
type rawEntry struct {
	head                     topology.Entry
	flags                    byte
	nickname, conns, details []byte
	patch                    topology.Patch // replaces conns if flags has entryIsPatch
}

func (r *rawEntry) read(c *cursor.Reader) {
	r.head.Name, r.head.UID, r.head.Version = readName(c), peer.UID(c.BigEndian(8)), c.Uvarint()
	r.flags = c.Byte()
	r.head.HasShortID = r.flags&entryHasShortID != 0
	if r.head.HasShortID {
		r.head.ShortID = peer.ShortID(c.BigEndian(2))
	}
	if r.flags&entryHasPort != 0 {
		r.head.Port = uint16(c.BigEndian(2))
	}
	r.nickname = c.Next(uint64(c.Byte()))
	if r.flags&entryIsPatch != 0 {
		r.patch = topology.Patch{Set: c.Next(c.Uvarint()), Removed: c.Next(c.Uvarint()), Sum: uint32(c.BigEndian(4))}
	} else {
		r.conns = c.Next(c.Uvarint())
	}
	if r.flags&entryHasDetails != 0 {
		r.details = c.Next(c.Uvarint())
		r.head.Details = "?" // Supersedes only needs to know that there are details
	}
}

// entry validates the fields and copies them out of the message.
func (r *rawEntry) entry() (*topology.Entry, error) {
	text := string(r.nickname) + string(r.conns) + string(r.details) // one allocation, as there are many entries
	e := &topology.Entry{
		Name: r.head.Name, UID: r.head.UID, Version: r.head.Version, Port: r.head.Port,
		ShortID: r.head.ShortID, HasShortID: r.head.HasShortID, Nickname: text[:len(r.nickname)],
		Conns:   topology.ConnList(text[len(r.nickname) : len(text)-len(r.details)]),
		Details: topology.Details(text[len(text)-len(r.details):]),
	}
	if r.flags&entryHasDetails != 0 && !e.Details.Valid() {
		return nil, fmt.Errorf("%w: details of peer %s", reason.ErrMalformed, e.Name)
	}
	return e, e.Conns.Check()
}

func appendStamp(b []byte, e *topology.Entry) []byte {
	b = e.Name.AppendBytes(b)
	b = binary.BigEndian.AppendUint64(b, uint64(e.UID))
	return binary.AppendUvarint(b, e.Version)
}

// ParseStamps parses the body of DeltaVersions. The result is sorted by name and has no duplicates.
func ParseStamps(b []byte) ([]topology.Stamp, error) {
	c := cursor.New(b)
	stamps := make([]topology.Stamp, 0, min(len(b)/15, topology.MaxPeers))
	for c.Len() > 0 {
		if len(stamps) == topology.MaxPeers {
			return nil, reason.ErrTooMany
		}
		stamps = append(stamps, topology.Stamp{Name: readName(&c), UID: peer.UID(c.BigEndian(8)), Version: c.Uvarint()})
	}
	if c.Bad() {
		return nil, fmt.Errorf("%w: topology versions", reason.ErrMalformed)
	}
	slices.SortFunc(stamps, func(a, b topology.Stamp) int { return cmp.Compare(a.Name, b.Name) })
	return slices.CompactFunc(stamps, func(a, b topology.Stamp) bool { return a.Name == b.Name }), nil
}

// ParseNames parses the body of DeltaWant or DeltaKnown.
func ParseNames(b []byte) ([]peer.Name, error) {
	c := cursor.New(b)
	names := make([]peer.Name, 0, min(len(b)/peer.NameSize, topology.MaxPeers))
	for c.Len() > 0 {
		if len(names) == topology.MaxPeers {
			return nil, reason.ErrTooMany
		}
		names = append(names, readName(&c))
	}
	if c.Bad() {
		return nil, fmt.Errorf("%w: topology names", reason.ErrMalformed)
	}
	return names, nil
}

// GoodbyeMessage returns a DeltaGoodbye.
func GoodbyeMessage(why byte) []byte { return []byte{TagDelta, DeltaGoodbye, why} }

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

// AppendDelta appends one DeltaEntries message to b and returns the entries that did not fit. bases
// holds the base of each entry, or is nil if no entry may be sent as a patch.
func AppendDelta(b []byte, entries []*topology.Entry, bases []topology.ConnList) (msg []byte, rest []*topology.Entry) {
	n, size := fitting(entries, func(e *topology.Entry) int { return maxEntryHead + len(e.Nickname) + len(e.Conns) + len(e.Details) })
	b = append(slices.Grow(b, 2+size), TagDelta, DeltaEntries)
	var patch topology.Patch
	for i, e := range entries[:n] {
		if bases != nil && patch.Diff(bases[i], e.Conns) {
			b = AppendEntry(b, e, &patch)
		} else {
			b = AppendEntry(b, e, nil)
		}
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
	c := cursor.New(body)
	hash, n := c.BigEndian(8), c.Uvarint()
	if c.Bad() || n > math.MaxInt32 {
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

// KnownMessage returns a DeltaKnown with the names of all entries that list connections.
func KnownMessage(entries []*topology.Entry) []byte {
	b := append(make([]byte, 0, 2+len(entries)*peer.NameSize), TagDelta, DeltaKnown)
	for _, e := range entries {
		if e.Conns != "" {
			b = e.Name.AppendBytes(b)
		}
	}
	return b
}
