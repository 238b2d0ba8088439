package ruleset

import (
	"bytes"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/host/nlmsg"
)

// maxElements keeps block lists from being read after each change. Lists of ports, states and devices
// are much shorter.
const maxElements = 256

// A set is a literal such as { established, related } in a rule. Such an anonymous set cannot change
// unless its rule changes. Named sets are never read, so a proof holds for any of their contents.
type set struct {
	intervals bool
	elements  []element // at least one
}

type element struct {
	key  []byte
	end  bool       // the key is the first value after an interval
	data attributes // the value in a map
}

// readSets returns the anonymous sets. It omits the sets that it cannot read or evaluate.
func readSets(conn *netlink.Conn) map[chainName]*set {
	const literal = unix.NFT_SET_ANONYMOUS | unix.NFT_SET_CONSTANT
	sets := map[chainName]*set{}
	list, _ := nlmsg.Request(conn, unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_GETSET, netlink.Dump, make([]byte, headerLen))
	for _, m := range list {
		a := attributes{nlmsg.After(headerLen, m.Data)}
		flags, size := a.uint32(unix.NFTA_SET_FLAGS), a.nested(unix.NFTA_SET_DESC).uint32(unix.NFTA_SET_DESC_SIZE)
		if flags&^(unix.NFT_SET_INTERVAL|unix.NFT_SET_MAP) != literal || size > maxElements {
			continue
		}
		dump, err := nlmsg.Request(conn, unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_GETSETELEM, netlink.Dump, m.Data[:headerLen],
			nlmsg.Attr(unix.NFTA_SET_ELEM_LIST_TABLE, a.Get(unix.NFTA_SET_TABLE)),
			nlmsg.Attr(unix.NFTA_SET_ELEM_LIST_SET, a.Get(unix.NFTA_SET_NAME)))
		if elements := parseElements(dump); err == nil && len(elements) > 0 {
			name := chainName{m.Data[0], a.string(unix.NFTA_SET_TABLE), a.string(unix.NFTA_SET_NAME)}
			sets[name] = &set{intervals: flags&unix.NFT_SET_INTERVAL != 0, elements: elements}
		}
	}
	return sets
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

// lookup reports whether a set contains the value of a register. If it certainly does, lookup also
// returns the element's data. The contents of a nil set are unknown.
func (s *set) lookup(value []bits) (match, attributes) {
	if s == nil {
		return possibly, attributes{}
	}
	key := knownBytes(value, len(s.elements[0].key))
	if key == nil {
		return possibly, attributes{}
	}
	// Find the greatest element up to the key. An interval may start where another interval ends.
	floor := element{end: true}
	for _, e := range s.elements {
		if order := bytes.Compare(e.key, floor.key); bytes.Compare(e.key, key) <= 0 && (order > 0 || order == 0 && !e.end) {
			floor = e
		}
	}
	return certainly(!floor.end && (s.intervals || bytes.Equal(floor.key, key))), floor.data
}
