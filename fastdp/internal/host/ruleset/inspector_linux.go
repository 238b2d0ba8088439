package ruleset

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// An Inspector finds the rules that drop packets. It reads only the chains that the packets can reach, and
// asks the kernel about single elements of large sets, so that the NAT rules of kube-proxy and block lists
// cost next to nothing. It reads each chain once, and is not safe for concurrent use.
//
// It ignores dormant tables, chains of the type nat, and chains that are bound to a device.
type Inspector struct {
	conn   *netlink.Conn
	bases  []*chain
	chains map[Chain][][]expression
	sets   map[Chain]*liveSet
	reads  int   // the rules and sets that were read, and the lookups in the kernel
	err    error // the first error, after which conn is not used
}

// Inspect returns an Inspector for the calling thread's network namespace. Its results may be inconsistent
// if the rules change meanwhile. The caller must close it.
func Inspect() (*Inspector, error) {
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if err != nil {
		return nil, err
	}
	in := &Inspector{conn: conn, chains: map[Chain][][]expression{}, sets: map[Chain]*liveSet{}}
	dormant := map[Chain]bool{}
	err = dump(conn, unix.NFT_MSG_GETTABLE, unix.NFPROTO_UNSPEC, nil, func(data []byte) bool {
		a := attributes{data[headerLen:]}
		dormant[Chain{Family: data[0], Table: a.string(unix.NFTA_TABLE_NAME)}] = a.uint32(unix.NFTA_TABLE_FLAGS)&unix.NFT_TABLE_F_DORMANT != 0
		return true
	})
	if err == nil {
		err = dump(conn, unix.NFT_MSG_GETCHAIN, unix.NFPROTO_UNSPEC, nil, func(data []byte) bool {
			if (attributes{data[headerLen:]}).has(unix.NFTA_CHAIN_HOOK) {
				in.bases = append(in.bases, parseChain(data))
			}
			return true
		})
	}
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	in.bases = slices.DeleteFunc(in.bases, func(c *chain) bool { return c.nat || dormant[Chain{Family: c.Family, Table: c.Table}] })
	return in, nil
}

// Close releases the connection to the kernel.
func (in *Inspector) Close() error { return in.conn.Close() }

// Err returns an error if the rules could not be read, or were too many. The results are then incomplete.
func (in *Inspector) Err() error { return in.err }

// A Base is a base chain.
type Base struct {
	Chain
	Hook uint32 // such as unix.NF_INET_FORWARD

	chain *chain
}

// Bases returns the base chains that a class of packets passes. Each of them has to accept a packet.
func (in *Inspector) Bases(c Class) (list []Base) {
	for _, base := range in.bases {
		if c.passes(base) {
			list = append(list, Base{base.Chain, base.hook, base})
		}
	}
	return list
}

// A Fate describes how a base chain treats a class of packets. They are never dropped if Drops is empty, and
// certainly dropped if Accepts is empty.
type Fate struct {
	// Accepts and Drops are the rules and the policy that may accept, and that may drop or reject, a packet.
	Accepts, Drops []Rule
	// Default, if not nil, is the one among Drops that applies unless another rule singles a packet out.
	Default *Rule
	// Rejects is true if Default sends an error to the source.
	Rejects bool
}

// Fate evaluates a base chain. It passes over the rules for which skip returns true, and a skipped
// policy accepts. skip may be nil.
func (in *Inspector) Fate(b Base, c Class, skip func(Rule) bool) Fate {
	w := newWalk(in, b.chain, c.packetAt(b.chain), skip)
	p := w.run()
	f := Fate{Accepts: w.accepts, Drops: w.drops, Rejects: p.usual == verdictReject}
	if f.Rejects || p.usual == verdictDrop {
		f.Default = &p.by
	}
	return f
}

// mayRead counts an object that is about to be read, and reports whether that is still allowed.
func (in *Inspector) mayRead() bool {
	if in.reads++; in.reads > maxRules && in.err == nil {
		in.err = fmt.Errorf("more than %d nftables rules are %w", maxRules, errTooMany)
	}
	return in.err == nil
}

func (in *Inspector) rulesOf(name Chain) ([][]expression, bool) {
	rules, known := in.chains[name]
	if !known && in.mayRead() {
		which := slices.Concat(text(unix.NFTA_RULE_TABLE, name.Table), text(unix.NFTA_RULE_CHAIN, name.Name))
		err := dump(in.conn, unix.NFT_MSG_GETRULE, name.Family, which, func(data []byte) bool {
			rules = append(rules, parseRule(attributes{slices.Clone(data[headerLen:])}))
			return in.mayRead()
		})
		if in.chains[name] = rules; in.err == nil {
			in.err = err
		}
	}
	if in.err != nil {
		return nil, false
	}
	return rules, true
}

// liveSet is a set in the kernel.
type liveSet struct {
	literal *set // nil if the elements were not read
	keyLen  int
	ranges  bool
	answers map[string]attributes // by key; see element
}

// lookup knows all elements of a literal. For other sets, it asks for the least and the greatest possible key.
func (in *Inspector) lookup(name Chain, key []bits) found {
	s := in.set(name)
	if s.literal != nil {
		return s.literal.lookup(key)
	}
	low, high := bounds(key, s.keyLen)
	single := bytes.Equal(low, high)
	if low == nil || !single && !s.ranges {
		return found{match: possibly}
	}
	first, last := in.element(name, s, low), in.element(name, s, high)
	switch {
	case first.Value == nil && single:
		return found{match: never}
	case first.Value != nil && single, first.has(unix.NFTA_SET_ELEM_KEY) && sameKey(first, last): // a catch-all element has no key
		return found{always, []verdict{verdictIn(first.nested(unix.NFTA_SET_ELEM_DATA))}}
	}
	return found{match: possibly}
}

func sameKey(a, b attributes) bool {
	const keyEnd = 10 // NFTA_SET_ELEM_KEY_END
	return bytes.Equal(a.data(unix.NFTA_SET_ELEM_KEY), b.data(unix.NFTA_SET_ELEM_KEY)) && bytes.Equal(a.data(keyEnd), b.data(keyEnd))
}

// set returns a set. Nothing is known about the keys of a set that has just been deleted.
func (in *Inspector) set(name Chain) *liveSet {
	s := in.sets[name]
	if s != nil {
		return s
	}
	s = &liveSet{answers: map[string]attributes{}}
	if in.sets[name] = s; !in.mayRead() {
		return s
	}
	list, _ := request(in.conn, unix.NFT_MSG_GETSET, 0, name.Family, text(unix.NFTA_SET_TABLE, name.Table), text(unix.NFTA_SET_NAME, name.Name))
	for _, m := range list {
		a := attributes{nlmsg.After(headerLen, m.Data)}
		s.literal, s.keyLen = readLiteral(in.conn, name, a), int(a.uint32(unix.NFTA_SET_KEY_LEN))
		s.ranges = a.uint32(unix.NFTA_SET_FLAGS)&unix.NFT_SET_INTERVAL != 0
	}
	return s
}

// element returns the element or the range that contains a key, or no attributes.
func (in *Inspector) element(name Chain, s *liveSet, key []byte) attributes {
	e, known := s.answers[string(key)]
	if known || !in.mayRead() {
		return e
	}
	nest := func(kind uint16, value []byte) []byte { return nlmsg.Attr(kind|unix.NLA_F_NESTED, value) }
	get := func(element []byte) error {
		list, err := request(in.conn, unix.NFT_MSG_GETSETELEM, 0, name.Family,
			text(unix.NFTA_SET_ELEM_LIST_TABLE, name.Table), text(unix.NFTA_SET_ELEM_LIST_SET, name.Name),
			nest(unix.NFTA_SET_ELEM_LIST_ELEMENTS, nest(unix.NFTA_LIST_ELEM, element)))
		for _, m := range list {
			e = attributes{nlmsg.After(headerLen, m.Data).Get(unix.NFTA_SET_ELEM_LIST_ELEMENTS).Get(unix.NFTA_LIST_ELEM)}
		}
		return err
	}
	switch err := get(nest(unix.NFTA_SET_ELEM_KEY, nlmsg.Attr(unix.NFTA_DATA_VALUE, key))); {
	case errors.Is(err, unix.ENOENT):
		const catchAll = 2                                                       // NFT_SET_ELEM_CATCHALL
		_ = get(nlmsg.Attr(unix.NFTA_SET_ELEM_FLAGS, []byte{0, 0, 0, catchAll})) // fails if the set has no such element
	case err != nil:
		in.err = fmt.Errorf("read set %q of table %q: %w", name.Name, name.Table, err)
	}
	s.answers[string(key)] = e
	return e
}
