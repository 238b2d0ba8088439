package topology

import (
	"hash/crc32"

	"github.com/overweave/overweave/mesh/peer"
)

// A Change names an entry that a neighbour should receive.
type Change struct {
	Name peer.Name
	// Base is the connection list that the neighbour probably has. If it is empty, the whole entry is
	// sent.
	Base ConnList
}

// Whole returns changes that send the whole entries of the named peers.
func Whole(names []peer.Name) []Change {
	changes := make([]Change, len(names))
	for i, name := range names {
		changes[i].Name = name
	}
	return changes
}

// A Patch is the difference between two connection lists that are sorted by name.
//
// A patch does not name the version that it was made for. Updates overtake each other, so the receiver
// often has a version in between, to which the patch usually applies as well. The checksum tells.
type Patch struct {
	Set     []byte // the connections that are new or have changed, encoded like a ConnList
	Removed []byte // the names of the peers whose connections have ended, in ascending order
	Sum     uint32 // CRC-32 of the resulting list
}

// Diff makes p the patch that turns base into l, reusing p's memory. It reports false if the patch would
// not halve the size, or if a list is not sorted, as the lists of Weave Net peers may be.
func (p *Patch) Diff(base, l ConnList) bool {
	if len(base) <= len(l)/2 {
		return false
	}
	p.Set = append(p.Set[:0], l...) // crc32 takes no strings
	p.Sum = crc32.ChecksumIEEE(p.Set)
	p.Set, p.Removed = p.Set[:0], p.Removed[:0]
	sorted := align(base, l, func(name peer.Name, old, current ConnList) {
		if current == "" {
			p.Removed = name.AppendBytes(p.Removed)
		} else if current != old {
			p.Set = append(p.Set, current...)
		}
	})
	return sorted && len(p.Set)+len(p.Removed)+crc32.Size <= len(l)/2
}

// Apply appends the patched form of base to dst. It reports false if the patch does not fit base.
func (p *Patch) Apply(dst []byte, base ConnList) (_ []byte, ok bool) {
	start, removed := len(dst), p.Removed
	sorted := align(base, ConnList(p.Set), func(name peer.Name, old, set ConnList) {
		for len(removed) >= peer.NameSize && leadingName(removed) < name {
			removed = removed[peer.NameSize:]
		}
		if set != "" {
			dst = append(dst, set...)
		} else if len(removed) < peer.NameSize || leadingName(removed) != name {
			dst = append(dst, old...)
		}
	})
	return dst, sorted && crc32.ChecksumIEEE(dst[start:]) == p.Sum
}

// align calls visit for each peer in a or b, with the encoded connection that each list has for that
// peer, or "". It stops and reports false if a list is malformed or not sorted.
func align(a, b ConnList, visit func(name peer.Name, inA, inB ConnList)) bool {
	for last := peer.Name(0); a != "" || b != ""; {
		nameA, inA := a.first()
		nameB, inB := b.first()
		name := min(nameA, nameB)
		if name <= last {
			return false
		}
		if nameA != name {
			inA = ""
		}
		if nameB != name {
			inB = ""
		}
		visit(name, inA, inB)
		last, a, b = name, a[len(inA):], b[len(inB):]
	}
	return true
}

// first returns the first connection of l in encoded form, and its peer. The name of an empty list sorts
// after all names, and the name of a malformed list is 0.
func (l ConnList) first() (peer.Name, ConnList) {
	if l == "" {
		return ^peer.Name(0), ""
	}
	c, rest, _ := nextConn(l)
	return c.Remote, l[:len(l)-len(rest)]
}
