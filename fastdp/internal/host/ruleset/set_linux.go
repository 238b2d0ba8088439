package ruleset

import (
	"bytes"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// maxElements keeps block lists from being read after each change. Lists of ports, states and devices
// are much shorter.
const maxElements = 256

// A set is a literal such as { established, related } in a rule. Such an anonymous set cannot change
// unless its rule changes. A Ruleset never reads named sets, so a proof holds for any of their contents.
type set struct {
	intervals bool
	elements  []element // at least one
}

type element struct {
	key  []byte
	end  bool       // the key is the first value after an interval
	data attributes // the value in a map
}

// found is the result of a lookup in a set.
type found struct {
	match    match
	verdicts []verdict // of the elements of a verdict map that the key may select
}

// readSets returns the anonymous sets. It omits the sets that it cannot read or evaluate.
func readSets(conn *netlink.Conn) map[Chain]*set {
	sets := map[Chain]*set{}
	list, _ := request(conn, unix.NFT_MSG_GETSET, netlink.Dump, unix.NFPROTO_UNSPEC)
	for _, m := range list {
		if len(m.Data) >= headerLen {
			a := attributes{m.Data[headerLen:]}
			name := Chain{m.Data[0], a.string(unix.NFTA_SET_TABLE), a.string(unix.NFTA_SET_NAME)}
			sets[name] = readLiteral(conn, name, a)
		}
	}
	return sets
}

// readLiteral reads the set with a description. It returns nil unless the set is anonymous, small and plain.
func readLiteral(conn *netlink.Conn, name Chain, description attributes) *set {
	const literal = unix.NFT_SET_ANONYMOUS | unix.NFT_SET_CONSTANT
	flags, size := description.uint32(unix.NFTA_SET_FLAGS), description.nested(unix.NFTA_SET_DESC).uint32(unix.NFTA_SET_DESC_SIZE)
	if flags&^(unix.NFT_SET_INTERVAL|unix.NFT_SET_MAP) != literal || size > maxElements {
		return nil
	}
	list, err := request(conn, unix.NFT_MSG_GETSETELEM, netlink.Dump, name.Family,
		text(unix.NFTA_SET_ELEM_LIST_TABLE, name.Table), text(unix.NFTA_SET_ELEM_LIST_SET, name.Name))
	if elements := parseElements(list); err == nil && len(elements) > 0 {
		return &set{intervals: flags&unix.NFT_SET_INTERVAL != 0, elements: elements}
	}
	return nil
}

// parseElements returns nil if any element is a wildcard, or has more than a key, a value and a comment.
func parseElements(dump []netlink.Message) (elements []element) {
	for _, m := range dump {
		for _, value := range nlmsg.After(headerLen, m.Data).Get(unix.NFTA_SET_ELEM_LIST_ELEMENTS).All() {
			for kind := range value.All() {
				if kind > unix.NFTA_SET_ELEM_FLAGS && kind != unix.NFTA_SET_ELEM_USERDATA {
					return nil
				}
			}
			a := attributes{value}
			key, flags := a.data(unix.NFTA_SET_ELEM_KEY), a.uint32(unix.NFTA_SET_ELEM_FLAGS)
			if len(key) == 0 || flags&^unix.NFT_SET_ELEM_INTERVAL_END != 0 {
				return nil
			}
			elements = append(elements, element{key: key, end: flags != 0, data: a.nested(unix.NFTA_SET_ELEM_DATA)})
		}
	}
	return elements
}

// lookup looks for the value of a register. The contents of a nil set are unknown.
func (s *set) lookup(value []bits) found {
	if s == nil {
		return found{match: possibly}
	}
	low, high := bounds(value, len(s.elements[0].key))
	if low == nil {
		return found{match: possibly}
	}
	f := found{match: never}
	add := func(m match, e element) {
		if f.match = min(f.match, m); m != never && !e.end {
			f.verdicts = append(f.verdicts, verdictIn(e.data))
		}
	}
	if !s.intervals {
		for _, e := range s.elements {
			add(equals(value, e.key), e)
		}
		return f
	}
	// Find the greatest element up to the least key. An interval may start where another interval ends.
	floor := element{end: true}
	for _, e := range s.elements {
		switch order := bytes.Compare(e.key, floor.key); {
		case bytes.Compare(e.key, high) > 0:
		case bytes.Compare(e.key, low) > 0: // an interval starts or ends among the possible keys
			add(possibly, e)
		case order > 0 || order == 0 && !e.end:
			floor = e
		}
	}
	if f.match == never {
		add(certainly(!floor.end), floor)
	} else {
		add(possibly, floor)
	}
	return f
}
