package topology

import (
	"encoding/binary"
	"net/netip"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// Limits of a Profile.
const (
	MaxMeta      = 512 // bytes
	MaxAddrs     = 8
	MaxSuspects  = 256
	MaxFallbacks = 1024
	MaxSilent    = 256

	MinTimeout = 100 * time.Millisecond
	MaxTimeout = time.Hour

	maxDetails = 16 << 10 // bytes in an encoded Profile
	extraLen   = 1        // bytes behind the filter
)

// A Profile is the membership information that a peer publishes in its entry.
type Profile struct {
	Left     bool          // the peer is leaving on purpose
	Timeout  time.Duration // how long the peer may be silent; 0 if it does not want to be watched
	Meta     string
	Addrs    []netip.AddrPort
	Suspects []Stamp // neighbours that have stopped responding, with their versions at that time
	// Fallbacks are the neighbours to which frames pass only over the TCP connection.
	Fallbacks []peer.Name
	// Silent are the neighbours whose connections deliver no messages at the moment.
	Silent []peer.Name
	// Sparse is true if the peer needs no connection to each peer that it exchanges frames with.
	Sparse bool
	// Advertised is true if other peers should dial Addrs[0], wherever they see the peer's connections.
	Advertised bool
	// Channels are the gossip channels that the peer has joined.
	Channels ChannelFilter
	// Leaf is true if the peer keeps few connections, and does not relay.
	Leaf bool
	// CutOff is true if the peer dials because it has lost most of the mesh. It is set only in a handshake.
	CutOff bool
}

// Details is an encoded Profile. It is empty for Weave Net peers. Every peer
// stores the details of all peers but rarely reads them, so they stay encoded.
type Details string

const (
	detailsLeft       = 1 << 0
	detailsSuspects   = 1 << 1
	detailsFallbacks  = 1 << 2
	detailsSilent     = 1 << 3
	detailsDetours    = 1 << 4 // always set, because release 0.9 otherwise plans no detours via this peer
	detailsSparse     = 1 << 5
	detailsAdvertised = 1 << 6
	detailsChannels   = 1 << 7

	// The first byte has no free bit, so further flags are in an optional byte behind the filter.
	extraLeaf   = 1 << 0
	extraCutOff = 1 << 1
)

// Encode returns the profile in the format of section 14.3 of docs/protocol/weavenet-mesh.md.
func (p Profile) Encode() Details {
	b := binary.BigEndian.AppendUint32([]byte{detailsDetours}, uint32(p.Timeout.Milliseconds()))
	b = append(binary.BigEndian.AppendUint16(b, uint16(len(p.Meta))), p.Meta...)
	b = append(b, byte(len(p.Addrs)))
	for _, a := range p.Addrs {
		ip := a.Addr().AsSlice()
		b = binary.BigEndian.AppendUint16(append(append(b, byte(len(ip))), ip...), a.Port())
	}
	if p.Left {
		b[0] |= detailsLeft
	}
	if len(p.Suspects) > 0 {
		b[0] |= detailsSuspects
		b = binary.BigEndian.AppendUint16(b, uint16(len(p.Suspects)))
	}
	for _, s := range p.Suspects {
		b = binary.BigEndian.AppendUint64(s.Name.AppendBytes(b), uint64(s.UID))
		b = binary.BigEndian.AppendUint64(b, s.Version)
	}
	if p.Sparse {
		b[0] |= detailsSparse
	}
	if p.Advertised {
		b[0] |= detailsAdvertised
	}
	b = appendNames(b, detailsFallbacks, p.Fallbacks)
	b = appendNames(b, detailsSilent, p.Silent)
	b = appendFilter(b, p.Channels)

	var extra byte
	if p.Leaf {
		extra |= extraLeaf
	}
	if p.CutOff {
		extra |= extraCutOff
	}
	if extra != 0 {
		b = append(b, extra)
	}
	return Details(b)
}

// appendFilter appends a filter to encoded details and sets its flag. If hundreds of failed neighbours leave
// no room for the filter, the peer gets the messages of all channels for a while.
func appendFilter(b []byte, filter ChannelFilter) []byte {
	if filter == "" || len(b)+2+len(filter)+extraLen > maxDetails {
		return b
	}

	b[0] |= detailsChannels
	b = binary.BigEndian.AppendUint16(b, uint16(len(filter)))
	return append(b, filter...)
}

// appendNames appends a list of names to encoded details and sets its flag, unless the list is empty.
func appendNames(b []byte, flag byte, names []peer.Name) []byte {
	if len(names) > 0 {
		b[0] |= flag
		b = binary.BigEndian.AppendUint16(b, uint16(len(names)))
	}
	for _, name := range names {
		b = name.AppendBytes(b)
	}
	return b
}

// has reports whether any of the flags is set.
func (d Details) has(flags byte) bool { return d != "" && d[0]&flags != 0 }

// Left reports whether the peer has announced that it is leaving.
func (d Details) Left() bool { return d.has(detailsLeft) }

// Sparse returns Profile.Sparse.
func (d Details) Sparse() bool { return d.has(detailsSparse) }

// SupportsPAKE reports whether the peer is known to support the PAKE. Only Weave Net does not, and it
// publishes no details.
func (d Details) SupportsPAKE() bool { return d != "" }

// Leaf returns Profile.Leaf.
func (d Details) Leaf() bool {
	t, _ := d.decode(nil)
	return t.extra&extraLeaf != 0
}

// Advertised returns the address at which the peer asks to be dialled, or the zero value.
func (d Details) Advertised() netip.AddrPort {
	if !d.has(detailsAdvertised) {
		return netip.AddrPort{}
	}
	addrs := d.Profile().Addrs
	if len(addrs) == 0 {
		return netip.AddrPort{}
	}
	return addrs[0]
}

// HasSuspects reports whether the profile lists any suspects.
func (d Details) HasSuspects() bool { return d.has(detailsSuspects) }

// Profile decodes valid details. It returns the zero Profile if d is empty.
func (d Details) Profile() (p Profile) {
	t, _ := d.decode(&p)
	p.Channels = t.filter
	p.Leaf = t.extra&extraLeaf != 0
	p.CutOff = t.extra&extraCutOff != 0
	return p
}

// Valid reports whether d is well formed and within the limits. Trailing bytes
// are reserved for extensions, and are relayed unchanged.
func (d Details) Valid() bool {
	_, ok := d.decode(nil)
	return ok && len(d) <= maxDetails
}

// A tail holds the last fields of encoded details.
type tail struct {
	filter ChannelFilter
	extra  byte
}

// decode validates d and returns its last fields. Unless p is nil, it stores the other fields in p.
func (d Details) decode(p *Profile) (t tail, ok bool) {
	r := fieldReader{rest: string(d)}
	flags, timeout, meta := r.uint(1), time.Duration(r.uint(4))*time.Millisecond, r.text(r.uint(2))
	addrs := r.uint(1)
	if r.bad || len(meta) > MaxMeta || addrs > MaxAddrs || timeout != 0 && (timeout < MinTimeout || timeout > MaxTimeout) {
		return tail{}, false
	}
	if p != nil {
		p.Left = d.Left()
		p.Sparse = d.Sparse()
		p.Timeout = timeout
		p.Meta = meta
		p.Advertised = d.has(detailsAdvertised)
	}
	for range addrs {
		text, port := r.text(r.uint(1)), r.uint(2)
		if len(text) != 4 && len(text) != 16 {
			return tail{}, false
		}
		if p != nil {
			ip, _ := netip.AddrFromSlice([]byte(text))
			p.Addrs = append(p.Addrs, netip.AddrPortFrom(ip, uint16(port)))
		}
	}
	var suspects uint64
	if flags&detailsSuspects != 0 {
		suspects = r.uint(2)
	}
	for range min(suspects, MaxSuspects) {
		s := Stamp{Name: peer.Name(r.uint(peer.NameSize)), UID: peer.UID(r.uint(8)), Version: r.uint(8)}
		if p != nil {
			p.Suspects = append(p.Suspects, s)
		}
	}
	fallbacks := r.names(flags&detailsFallbacks != 0, MaxFallbacks)
	silent := r.names(flags&detailsSilent != 0, MaxSilent)
	if p != nil {
		p.Fallbacks, p.Silent = fallbacks, silent
	}
	if flags&detailsChannels != 0 {
		t.filter = ChannelFilter(r.text(r.uint(2)))
	}
	if r.rest != "" {
		t.extra = r.rest[0]
	}
	return t, !r.bad && suspects <= MaxSuspects
}

// fieldReader reads fields from the front of a string. At the end it sets bad and returns zeros.
type fieldReader struct {
	rest string
	bad  bool
}

func (r *fieldReader) text(n uint64) (s string) {
	if n > uint64(len(r.rest)) {
		r.rest, r.bad = "", true
		return ""
	}
	s, r.rest = r.rest[:n], r.rest[n:]
	return s
}

// uint reads a big-endian number of n bytes.
func (r *fieldReader) uint(n uint64) (v uint64) {
	for _, b := range []byte(r.text(n)) {
		v = v<<8 | uint64(b)
	}
	return v
}

// names reads a list of at most limit names, if the list is present.
func (r *fieldReader) names(present bool, limit uint64) (names []peer.Name) {
	if !present {
		return nil
	}
	n := r.uint(2)
	r.bad = r.bad || n > limit
	for range min(n, limit) {
		names = append(names, peer.Name(r.uint(peer.NameSize)))
	}
	return names
}

// HasDetails reports whether the entry has the details that belong to its version.
func (e *Entry) HasDetails() bool { return e.Details != "" && !e.Inherited }

// inherit keeps the last known details when Weave Net has relayed e without them.
func (e *Entry) inherit(old *Entry) {
	if e.Details == "" && old.Details != "" && e.UID == old.UID {
		e.Details, e.Inherited = old.Details, true
	}
}

// Introduce adds the details from a handshake to an entry that only Weave Net peers have relayed so far.
func (t *Topology) Introduce(name peer.Name, uid peer.UID, details Details) {
	old := t.lookup(name)
	if details == "" || old == nil || old.UID != uid || old.Details != "" {
		return
	}

	e := old.clone()
	e.Details = details
	e.Inherited = true
	t.Put(e)
}

// Stamp returns the stamp of the entry.
func (e *Entry) Stamp() Stamp { return Stamp{e.Name, e.UID, e.Version} }

// WithoutDetails returns the peers whose details are missing or may be out of date.
func (t *Topology) WithoutDetails() (names []peer.Name) {
	if t.detailed == len(t.entries) {
		return nil
	}
	for _, e := range t.entries {
		if e.UID != 0 && !e.HasDetails() {
			names = append(names, e.Name)
		}
	}
	return names
}
