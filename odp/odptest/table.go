package odptest

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/overweave/overweave/odp"
)

type flow struct {
	key, mask, actions, ufid []byte // as in the request; ufid may be nil
	packets, bytes           uint64
	used                     time.Duration // see odp.FlowStats.Used

	serial   int // orders dumps
	name     string
	maskedID string
	subtable *subtable
}

// count adds a packet to the statistics of a flow.
func (f *flow) count(bytes int) {
	f.packets++
	f.bytes += uint64(bytes)
	f.used = odp.MonotonicTime()
}

// A subtable holds the flows that have the same mask.
type subtable struct {
	mask  fields
	flows map[string]*flow // by maskedID
}

// A table holds the flows of a datapath. As in Linux, a lookup costs one map access for each mask.
type table struct {
	byName    map[string]*flow
	subtables []*subtable
	serial    int

	// recent holds the results of lookup by the packet's key. Simulations send many packets with the same key.
	recent map[string]*flow
}

// maxRecent limits table.recent.
const maxRecent = 1024

// flowName returns the identity of a flow, which is its UFID or else its unmasked key.
func flowName(ufid []byte, key fields) string {
	if ufid != nil {
		return "ufid " + string(ufid)
	}
	return "key " + key.id()
}

func (t *table) insert(f *flow, key, mask fields) {
	id := mask.id()
	i := slices.IndexFunc(t.subtables, func(s *subtable) bool { return s.mask.id() == id })
	if i < 0 {
		i, t.subtables = len(t.subtables), append(t.subtables, &subtable{mask, map[string]*flow{}})
	}
	if t.byName == nil {
		t.byName = map[string]*flow{}
	}
	clear(t.recent)
	t.serial++
	f.serial, f.name, f.maskedID, f.subtable = t.serial, flowName(f.ufid, key), key.masked(mask).id(), t.subtables[i]
	t.byName[f.name], f.subtable.flows[f.maskedID] = f, f
}

func (t *table) remove(f *flow) {
	clear(t.recent)
	delete(t.byName, f.name)
	delete(f.subtable.flows, f.maskedID)
	t.subtables = slices.DeleteFunc(t.subtables, func(s *subtable) bool { return len(s.flows) == 0 })
}

// all returns the flows in the order of their creation.
func (t *table) all() []*flow {
	return slices.SortedFunc(maps.Values(t.byName), func(a, b *flow) int { return cmp.Compare(a.serial, b.serial) })
}

// lookup returns the flow for a packet, or nil if no flow matches.
func (t *table) lookup(key odp.KeyData) (*flow, error) {
	if found, cached := t.recent[string(key)]; cached {
		return found, nil
	}

	fields, _ := flatten(key, false)
	if t.mayMatch(fields, keyMPLS, labelCount, keyNSH, keyIPv6ExtHdrs) {
		return nil, errors.New("odptest: matching on MPLS, NSH or IPv6 extension headers is not supported")
	}

	var found *flow
	switch matches := t.matching(fields); {
	case len(matches) > 1:
		return nil, errors.New("odptest: the frame matches several flows; a kernel would pick any of them, because flows have no priority")
	case len(matches) == 1:
		found = matches[0]
	}

	if t.recent == nil || len(t.recent) == maxRecent {
		t.recent = map[string]*flow{}
	}
	t.recent[string(key)] = found
	return found, nil
}

// matching returns the flows that a packet with the given key matches.
func (t *table) matching(key fields) (found []*flow) {
	for _, s := range t.subtables {
		if f := s.flows[key.masked(s.mask).id()]; f != nil {
			found = append(found, f)
		}
	}
	return found
}

// mayMatch reports whether some flow examines an unknown field and matches key in all known fields.
func (t *table) mayMatch(key fields, unknown ...field) bool {
	for _, s := range t.subtables {
		known := maps.Clone(s.mask)
		maps.DeleteFunc(known, func(id field, _ []byte) bool { return slices.Contains(unknown, id) })
		if len(known) == len(s.mask) {
			continue
		}
		for _, f := range s.flows {
			if want, _ := flatten(f.key, false); want.masked(known).id() == key.masked(known).id() {
				return true
			}
		}
	}
	return false
}
