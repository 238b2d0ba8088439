// Package peerclass divides the peers of connections into classes, so that a compiler of connection
// rules needs one entry for each class instead of one for each peer.
package peerclass

import (
	"cmp"
	"encoding/binary"
	"iter"
	"maps"
	"slices"
)

// A Feature is a property of a peer on which some rule depends. The compiler numbers the properties. Value
// distinguishes the variants of a property, such as the numbers of a named port.
type Feature struct {
	ID    uint32
	Value uint16
}

// A Class is a set of peers with the same features.
type Class struct {
	ID       uint32
	Features []Feature // in the order of their IDs
	key      string
	members  int // may be 0
}

// Value returns the value of a feature, and whether the class has the feature.
func (k *Class) Value(feature uint32) (value uint16, ok bool) {
	i, ok := slices.BinarySearchFunc(k.Features, feature, func(f Feature, id uint32) int { return cmp.Compare(f.ID, id) })
	if !ok {
		return 0, false
	}
	return k.Features[i].Value, true
}

func (k *Class) number() uint32 {
	if k == nil {
		return 0
	}
	return k.ID
}

// Classes divides peers, which have keys of type K, into classes. A peer without features has no class.
//
// A class gains only features that are new, and stays when its last member leaves. It therefore never loses an
// entry in the rules, which matters because the kernel is slow to remove elements from sets with ranges.
type Classes[K comparable] struct {
	last  *uint32
	byKey map[string]*Class
	of    map[K]*Class
	with  map[uint32][]*Class // by the ID of a feature

	added []*Class
	moved map[K]uint32 // the former class of the peers that have moved, or 0
}

// New returns an empty partition. last points to the highest class ID so far, which both groupings share.
func New[K comparable](last *uint32) *Classes[K] {
	return &Classes[K]{last: last, byKey: map[string]*Class{}, of: map[K]*Class{}, with: map[uint32][]*Class{}, moved: map[K]uint32{}}
}

func keyOf(features []Feature) string {
	b := make([]byte, 0, 6*len(features))
	for _, f := range features {
		b = binary.BigEndian.AppendUint32(b, f.ID)
		b = binary.BigEndian.AppendUint16(b, f.Value)
	}
	return string(b)
}

// Extend adds a new feature, whose ID is the highest, to some peers. If these peers are all members of a class, the
// class gets the feature and the peers stay in it.
func (t *Classes[K]) Extend(features map[K]Feature) {
	type group struct {
		from  *Class
		value uint16
	}
	groups := map[group][]K{}
	for peer, f := range features {
		g := group{t.of[peer], f.Value}
		groups[g] = append(groups[g], peer)
	}
	for g, peers := range groups {
		var list []Feature
		if g.from != nil {
			list = g.from.Features
		}
		list = append(slices.Clip(list), features[peers[0]])
		if g.from != nil && g.from.members == len(peers) {
			delete(t.byKey, g.from.key)
			g.from.key, g.from.Features = keyOf(list), list
			t.byKey[g.from.key] = g.from
			t.index(g.from, features[peers[0]])
			continue
		}
		for _, peer := range peers {
			t.Set(peer, list)
		}
	}
}

// Set moves a peer to the class with the given features, which must be in the order of their IDs.
func (t *Classes[K]) Set(peer K, features []Feature) {
	from, key := t.of[peer], keyOf(features)
	if from != nil && from.key == key || from == nil && key == "" {
		return
	}
	if _, known := t.moved[peer]; !known {
		t.moved[peer] = from.number()
	}
	if from != nil {
		from.members--
	}
	if key == "" {
		delete(t.of, peer)
		return
	}
	to := t.byKey[key]
	if to == nil {
		*t.last++
		to = &Class{ID: *t.last, key: key, Features: features}
		t.byKey[key] = to
		t.index(to, features...)
		t.added = append(t.added, to)
	}
	to.members++
	t.of[peer] = to
}

func (t *Classes[K]) index(k *Class, features ...Feature) {
	for _, f := range features {
		t.with[f.ID] = append(t.with[f.ID], k)
	}
}

// With returns the classes that have a feature. The caller must not modify the result.
func (t *Classes[K]) With(feature uint32) []*Class { return t.with[feature] }

// Members yields each peer with its class.
func (t *Classes[K]) Members() iter.Seq2[K, *Class] { return maps.All(t.of) }

// All yields all classes.
func (t *Classes[K]) All() iter.Seq[*Class] { return maps.Values(t.byKey) }

// Len returns the number of classes.
func (t *Classes[K]) Len() int { return len(t.byKey) }

// Used returns the number of classes that have members.
func (t *Classes[K]) Used() (n int) {
	for _, k := range t.byKey {
		n += min(1, k.members)
	}
	return n
}

// Added returns the classes that are new since the last call of Settle.
func (t *Classes[K]) Added() []*Class { return t.added }

// Settle reports the classes that peers have left and joined since its last call.
func (t *Classes[K]) Settle(left, joined func(peer K, class uint32)) {
	for peer, before := range t.moved {
		after := t.of[peer].number()
		if before != after && before != 0 {
			left(peer, before)
		}
		if before != after && after != 0 {
			joined(peer, after)
		}
	}
	t.added = nil
	clear(t.moved)
}
