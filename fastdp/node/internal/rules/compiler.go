package rules

import (
	"iter"
	"maps"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/internal/host/gate"
	"github.com/overweave/overweave/internal/base/peerclass"
)

// A restrictedWorkload is an attachment that has at least one list.
type restrictedWorkload struct {
	id, port string
	addrs    []netip.Addr
	lists    [2]*list // by direction; nil if that direction is open
	history  *history
	expiry   expiry
}

// A pair is a workload's own address, and an outside address that the resolver has given to the workload.
type pair struct{ subject, peer netip.Addr }

// A classTable is a *peerclass.Classes. The interface keeps every package that uses a node from compiling
// that generic type again.
type classTable[K comparable] interface {
	Set(peer K, features []peerclass.Feature)
	With(feature uint32) []*peerclass.Class
	Members() iter.Seq2[K, *peerclass.Class]
	Len() int
	Used() int
	Added() []*peerclass.Class
	Settle(left, joined func(peer K, class uint32))
}

// compiler turns lists and names into changes of the kernel's rules. The cost of a change does not depend on the
// lists that it leaves alone. Each name is a feature in the sense of package peerclass.
type compiler struct {
	lists     map[listKey]*list
	mentions  map[uint32]map[*list]bool // by the ID of a name
	lastChain uint32

	lastClass uint32
	byName    classTable[netip.Addr]
	byAnswer  classTable[pair]

	pending gate.Change
	fresh   []*list // the lists that the kernel does not have yet
}

// resetClasses forgets all classes. The caller must classify the peers again, and then replace the kernel's rules.
func (c *compiler) resetClasses() {
	c.byName, c.byAnswer = peerclass.New[netip.Addr](&c.lastClass), peerclass.New[pair](&c.lastClass)
	c.pending.Reset = true
}

// worn reports whether most classes are left over from names that have changed. They occupy the kernel's sets.
func (c *compiler) worn() bool {
	const spare = 1000
	all := c.byName.Len() + c.byAnswer.Len()
	return all > spare && all > 2*(c.byName.Used()+c.byAnswer.Used())+spare
}

// acquire returns the compiled form of a list, or nil for nil. Call release when a workload stops using the result.
func (m *Manager) acquire(s scope, dir acl.Direction, text *allow.List) *list {
	if text == nil {
		return nil
	}
	key := listKey{s, dir, text.String()}
	l := m.lists[key]
	if l == nil {
		l = m.compile(key, text)
		m.lists[key] = l
		m.noteMentions(l)
	}
	l.users++
	return l
}

func (m *Manager) compile(key listKey, source *allow.List) *list {
	l := &list{key: key, refuse: source.Refuse, warnings: source.Warnings(), ports: map[uint32][]acl.PortRange{}}
	for _, text := range source.Rules {
		r := rule{Rule: text, ports: portsOf(text)}
		switch {
		case r.IsHost():
			l.hostPorts = append(l.hostPorts, r.ports...)
		case r.IsInternet():
			r.internet = &m.internet
			l.internetPorts = append(l.internetPorts, r.ports...)
		case r.Name != "":
			r.name = m.acquireName(key.key(r.Name))
			l.ports[r.name.id] = append(l.ports[r.name.id], r.ports...)
		}
		l.rules = append(l.rules, r)
	}
	if l.hasInternet() {
		m.acquireInternet()
	}
	m.buildChain(l)
	return l
}

// buildChain gives a new list its chain, which the kernel does not have yet.
func (c *compiler) buildChain(l *list) {
	c.lastChain++
	l.chain = acl.Chain{ID: c.lastChain, Direction: l.key.dir}
	var grants []acl.Grant
	for _, r := range l.rules {
		switch {
		case r.name != nil:
			l.chain.Groupings[r.name.grouping()] = true
		case r.Prefix.IsValid():
			grants = append(grants, acl.Grant{Span: acl.SpanOf(r.Prefix), Ports: r.ports})
		}
	}
	l.chain.Blocks = acl.MergeGrants(grants)
	c.fresh = append(c.fresh, l)
}

func (m *Manager) release(l *list) {
	if l == nil {
		return
	}
	l.users--
	if l.users > 0 {
		return
	}
	if l.hasInternet() {
		m.internet.lists--
	}
	delete(m.lists, l.key)
	m.forgetMentions(l)
	m.pending.RemovedChains = append(m.pending.RemovedChains, l.chain)
	for _, r := range l.rules {
		if r.name != nil {
			m.releaseName(r.name)
		}
	}
}

// subjects returns an address and a chain for each restricted direction of a workload, which may be nil.
func (w *restrictedWorkload) subjects() (subjects []acl.Subject) {
	if w == nil {
		return nil
	}
	for _, l := range w.lists {
		for _, addr := range w.addrs {
			if l != nil {
				subjects = append(subjects, acl.Subject{Addr: addr, Direction: l.key.dir, Chain: l.chain.ID, Refuse: l.refuse})
			}
		}
	}
	return subjects
}

// replaceSubjects records the difference between two states of a workload, either of which may be nil.
func (c *compiler) replaceSubjects(before, after *restrictedWorkload) {
	old, next := before.subjects(), after.subjects()
	c.pending.RemovedSubjects = append(c.pending.RemovedSubjects, without(old, next)...)
	c.pending.AddedSubjects = append(c.pending.AddedSubjects, without(next, old)...)
}

func without[T comparable](list, other []T) []T {
	return slices.DeleteFunc(slices.Clone(list), func(x T) bool { return slices.Contains(other, x) })
}

// take returns the changes since its last call.
func (c *compiler) take() gate.Change {
	change := c.pending
	if !change.Reset {
		c.addClasses(&change, slices.Concat(c.byName.Added(), c.byAnswer.Added()))
	}
	if len(c.fresh) > 0 && !change.Reset {
		c.addLists(&change, c.fresh)
	}
	c.byName.Settle(appendMember(&change.RemovedMembers), appendMember(&change.AddedMembers))
	c.byAnswer.Settle(appendAnswer(&change.RemovedAnswers), appendAnswer(&change.AddedAnswers))
	c.pending, c.fresh = gate.Change{}, nil
	return change
}

// addClasses adds the entries that the lists in the kernel need for new classes.
func (c *compiler) addClasses(change *gate.Change, classes []*peerclass.Class) {
	for _, k := range classes {
		lists := map[*list]bool{}
		for _, f := range k.Features {
			maps.Copy(lists, c.mentions[f.ID])
		}
		for _, l := range c.fresh {
			delete(lists, l)
		}
		for l := range lists {
			change.AddedEntries = append(change.AddedEntries, l.entries(k)...)
		}
	}
}

// addLists adds the chains of lists, with their entries for all classes.
func (c *compiler) addLists(change *gate.Change, lists []*list) {
	for _, l := range lists {
		change.AddedChains = append(change.AddedChains, l.chain)
		change.AddedEntries = append(change.AddedEntries, l.entriesFor(acl.InternetClass, l.internetPorts)...)
		change.AddedEntries = append(change.AddedEntries, l.entriesFor(acl.HostClass, l.hostPorts)...)
		classes := map[*peerclass.Class]bool{}
		for name := range l.ports {
			for _, k := range slices.Concat(c.byName.With(name), c.byAnswer.With(name)) {
				classes[k] = true
			}
		}
		for k := range classes {
			change.AddedEntries = append(change.AddedEntries, l.entries(k)...)
		}
	}
}

// noteMentions records which names a new list mentions.
func (c *compiler) noteMentions(l *list) {
	for name := range l.ports {
		if c.mentions[name] == nil {
			c.mentions[name] = map[*list]bool{}
		}
		c.mentions[name][l] = true
	}
}

func (c *compiler) forgetMentions(l *list) {
	for name := range l.ports {
		delete(c.mentions[name], l)
		if len(c.mentions[name]) == 0 {
			delete(c.mentions, name)
		}
	}
}

func appendMember(list *[]acl.Member) func(netip.Addr, uint32) {
	return func(addr netip.Addr, class uint32) {
		*list = append(*list, acl.Member{Addr: addr, Grouping: gate.ByName, Class: class})
	}
}

func appendAnswer(list *[]gate.Answer) func(pair, uint32) {
	return func(p pair, class uint32) {
		*list = append(*list, gate.Answer{Subject: p.subject, Peer: p.peer, Class: class})
	}
}

// all implements gate.SourceConfig.Rules. Whoever changes the state calls flush before unlocking it, so nothing is pending.
func (m *Manager) all() gate.Change {
	change := gate.Change{Update: acl.Update{Reset: true}, AddedResolvers: m.resolvers, Range6: m.range6}
	change.Internet = new(m.internet.addrs)
	m.addLists(&change, slices.Collect(maps.Values(m.lists)))
	for _, w := range m.byPort {
		change.AddedSubjects = append(change.AddedSubjects, w.subjects()...)
	}
	for addr, k := range m.byName.Members() {
		appendMember(&change.AddedMembers)(addr, k.ID)
	}
	for p, k := range m.byAnswer.Members() {
		appendAnswer(&change.AddedAnswers)(p, k.ID)
	}
	return change
}
