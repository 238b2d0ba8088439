package firewall

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"
)

// An xtTable is a table of iptables-legacy.
//
// The kernel stores it as one list of entries, in which a jump is a byte offset. A built-in chain
// ends with an entry for its policy. A user-defined chain begins with an entry whose target ERROR
// contains the chain's name, and ends with a RETURN. Another ERROR entry ends the table.
type xtTable struct {
	version *xtVersion
	info    xtInfo // as it was read
	chains  []*xtChain
	end     xtRule
}

// An xtChain is a chain of an [xtTable].
type xtChain struct {
	name  string // empty for a built-in chain
	hook  int    // of a built-in chain
	head  xtRule // of a user-defined chain
	rules []xtRule
	last  xtRule // the policy, or the RETURN
}

// An xtRule is an entry whose jump does not depend on its position.
type xtRule struct {
	xtEntry
	jump   *xtChain // nil unless the rule jumps or goes to a chain
	origin int      // its index in the kernel's table, or xtAdded
	number int      // in its chain, as iptables lists it; 0 for a policy and for an added rule
}

const xtAdded = -1

// parseLegacy decodes the entries of a table.
func parseLegacy(v *xtVersion, info xtInfo, data []byte) (*xtTable, error) {
	var entries []xtRule
	var offsets []uint32
	for at := 0; at < len(data); {
		e, err := v.parseEntry(data[at:])
		if err != nil {
			return nil, fmt.Errorf("entry %d: %w", len(entries), err)
		}
		entries = append(entries, xtRule{xtEntry: e, origin: len(entries)})
		offsets = append(offsets, uint32(at))
		at += len(e.data)
	}
	if len(entries) == 0 || len(entries) != int(info.Entries) {
		return nil, fmt.Errorf("got %d entries, want %d", len(entries), info.Entries)
	}

	// A chain extends to the beginning of the next chain.
	last := len(entries) - 1
	t := &xtTable{version: v, info: info, end: entries[last]}
	targets := map[uint32]*xtChain{}
	for i, e := range entries[:last] {
		switch hook := info.hookAt(offsets[i]); {
		case hook >= 0:
			t.chains = append(t.chains, &xtChain{hook: hook, rules: []xtRule{e}})
		case e.chainName() != "":
			c := &xtChain{name: e.chainName(), head: e}
			t.chains = append(t.chains, c)
			targets[offsets[i+1]] = c
		case i == 0:
			return nil, errors.New("the first entry is in no chain")
		default:
			c := t.chains[len(t.chains)-1]
			c.rules = append(c.rules, e)
		}
	}

	for _, c := range t.chains {
		if err := c.resolve(targets, offsets); err != nil {
			return nil, err
		}
	}
	return t, nil
}

// hookAt returns the hook whose chain begins at an offset, or -1.
func (info xtInfo) hookAt(offset uint32) int {
	for hook, entry := range info.HookEntry {
		if info.Hooks&(1<<hook) != 0 && entry == offset {
			return hook
		}
	}
	return -1
}

// resolve finds the chains to which the rules jump, and separates the last entry from the rules.
func (c *xtChain) resolve(targets map[uint32]*xtChain, offsets []uint32) error {
	if len(c.rules) == 0 {
		return fmt.Errorf("chain %q has no end", c.name)
	}

	for i, r := range c.rules {
		// A rule without a target jumps to the next entry.
		to := r.verdict()
		if to < 0 || uint32(to) == offsets[r.origin+1] {
			continue
		}
		c.rules[i].jump = targets[uint32(to)]
		if c.rules[i].jump == nil {
			return fmt.Errorf("entry %d jumps to no chain", r.origin)
		}
	}

	last := len(c.rules) - 1
	c.last = c.rules[last]
	c.rules = c.rules[:last]
	for i := range c.rules {
		c.rules[i].number = i + 1
	}
	return nil
}

// encode returns the table in the kernel's format, and the origin of each entry.
func (t *xtTable) encode() (info xtInfo, data []byte, origins []int) {
	info = t.info
	var entries []xtRule
	var size uint32
	add := func(rules ...xtRule) {
		for _, r := range rules {
			entries = append(entries, r)
			size += uint32(len(r.data))
		}
	}

	starts := map[*xtChain]uint32{}
	for _, c := range t.chains {
		if c.name != "" {
			add(c.head)
		}
		starts[c] = size
		add(c.rules...)
		if c.name == "" {
			info.HookEntry[c.hook], info.Underflow[c.hook] = starts[c], size
		}
		add(c.last)
	}
	add(t.end)
	info.Entries, info.Size = uint32(len(entries)), size

	for _, r := range entries {
		data = append(data, r.data...)
		origins = append(origins, r.origin)

		copied := xtEntry{t.version, data[len(data)-len(r.data):]}
		if r.jump != nil {
			copied.setVerdict(int32(starts[r.jump]))
		} else if r.verdict() >= 0 {
			copied.setVerdict(int32(len(data)))
		}
	}
	return info, data, origins
}

// builtIn returns the chain of a hook, or nil.
func (t *xtTable) builtIn(hook int) *xtChain {
	i := slices.IndexFunc(t.chains, func(c *xtChain) bool { return c.name == "" && c.hook == hook })
	if i < 0 {
		return nil
	}
	return t.chains[i]
}

// forward returns the chain FORWARD, which every filter table has.
func (t *xtTable) forward() *xtChain { return t.builtIn(unix.NF_INET_FORWARD) }

// all returns the rules of a chain, followed by its last entry.
func (c *xtChain) all() []xtRule { return append(slices.Clip(c.rules), c.last) }

// action returns what the rule does.
func (r xtRule) action() action {
	a := action{conditional: !r.unconditional(), denies: r.drops()}
	a.ends = r.verdict() == xtAccept || r.verdict() == xtReturn
	a.delegates = r.jump != nil || r.targetName() == "NFQUEUE"
	if r.jump != nil {
		a.chain = r.jump.name
	}
	return a
}
