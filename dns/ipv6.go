package dns

import (
	"context"
	"encoding/binary"
	"fmt"
	"net/netip"
	"strings"

	"github.com/overweave/overweave/internal/format/cursor"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// receiver6 is the [gossip.Receiver] for the entries with IPv6 addresses. Both families share one
// table, so [receiver] handles the changes of membership.
type receiver6 struct{ t *Table }

func (receiver6) OnUnicast(peer.Name, []byte) error { return nil }
func (receiver6) OnPeerGone(peer.Name)              {}
func (r receiver6) State() gossip.Data              { return r.t.state6 }

func (r receiver6) OnLeave(context.Context) error {
	r.t.withdraw(r.t.state6)
	return nil
}

func (r receiver6) OnBroadcast(_ peer.Name, msg []byte) (gossip.Data, error) {
	got, err := r.t.receive(msg, decode6)
	return r.t.newUpdate(got.at, got.kept), err
}

func (r receiver6) OnGossip(msg []byte) (gossip.Data, error) {
	return r.t.state6.onGossip(msg)
}

// Section 2 of docs/protocol/ipv6.md specifies the messages.
const (
	format6 = 1
	header6 = 1 + 8
	// fixed6 is the size of an entry without its name and owner.
	fixed6 = peer.NameSize + 16 + 8 + 8 + 1 + 2
)

// encode6 is like encode for entries with IPv6 addresses.
func encode6(at int64, entries []Entry) (out [][]byte) {
	header := func() []byte { return binary.BigEndian.AppendUint64([]byte{format6}, uint64(at)) }
	b := header()
	for _, e := range entries {
		if len(b)+fixed6+len(e.Hostname)+len(e.Owner) > gossip.MaxMessage {
			out, b = append(out, b), header()
		}
		b = appendEntry(b, e)
	}
	return append(out, b)
}

// decode6 is like decode for the messages of encode6.
func decode6(msg []byte, now int64) (at int64, entries []Entry, bad int, err error) {
	if len(msg) < header6 || len(msg) > gossip.MaxMessage || msg[0] != format6 {
		return 0, nil, 0, fmt.Errorf("%w: invalid header or size", errMalformed)
	}
	r := cursor.New(msg[1:])
	for at = int64(r.BigEndian(8)); r.Len() > 0; {
		e := readEntry(&r)
		if r.Bad() {
			return 0, nil, 0, fmt.Errorf("%w: truncated entry", errMalformed)
		}
		if !e.Origin.IsValid() || e.Addr.Is4In6() || !e.valid(now) {
			bad++
		} else {
			entries = append(entries, e)
		}
	}
	return at, entries, bad, nil
}

// appendEntry appends an entry in the format of encode6. It maps an IPv4 address to IPv6.
func appendEntry(b []byte, e Entry) []byte {
	origin, addr := e.Origin.Bytes(), e.Addr.As16()
	b = append(append(b, origin[:]...), addr[:]...)
	b = binary.BigEndian.AppendUint64(b, uint64(e.Version))
	b = binary.BigEndian.AppendUint64(b, uint64(e.Tombstone))
	b = binary.BigEndian.AppendUint16(append(b, byte(len(e.Hostname))), uint16(len(e.Owner)))
	return append(append(b, e.Hostname...), e.Owner...)
}

// readEntry is the inverse of appendEntry, except that it does not unmap the address.
func readEntry(r *cursor.Reader) Entry {
	e := Entry{Origin: peer.Name(r.BigEndian(peer.NameSize))}
	e.Addr, _ = netip.AddrFromSlice(r.Next(16))
	e.Version, e.Tombstone = int64(r.BigEndian(8)), int64(r.BigEndian(8))
	nameLen, ownerLen := r.BigEndian(1), r.BigEndian(2)
	e.Hostname, e.Owner = string(r.Next(nameLen)), string(r.Next(ownerLen))
	return e
}

// valid reports whether the name, owner, version and tombstone of a received entry are acceptable.
// now is in Unix seconds.
func (e Entry) valid(now int64) bool {
	return len(e.Owner) <= maxOwner && len(e.Hostname) <= maxHostname && strings.HasSuffix(e.Hostname, ".") &&
		e.Version >= 0 && e.Version < maxVersion(now) && e.Tombstone >= 0
}
