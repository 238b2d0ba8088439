package policy

import (
	"cmp"
	"maps"
	"net/netip"
	"reflect"
	"slices"

	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/internal/base/peerclass"
)

// Compiler compiles a [State] into the rules for this host's endpoints. It works incrementally:
// when a pod's label changes, it compares that pod with the peers named in local rules, and visits
// each chain once.
//
// Each isolated pod has a chain for each isolated direction. A pod also has a chain if a Deny rule of
// other pods names it as a peer. That chain enforces the rule at this end too, because the other host
// may not know the pod's address yet. Only cluster policies restrict connections to the host itself.
//
// A Compiler is not safe for concurrent use.
type Compiler struct {
	state       *State
	attributes  attributes
	classes     [2]*peerclass.Classes[netip.Addr] // by Grouping
	lastClass   uint32
	chains      map[string]*chain
	lastChain   uint32
	subjects    map[acl.Subject]*chain // with Chain 0
	needed      int                    // number of attributes when all rules were compiled
	lastPending [2]*chain              // by Direction; see pendingChain

	// Changes since the last update.
	addrs         map[netip.Addr]bool // whose pods changed
	namespaces    map[string]bool     // whose policies changed
	everyPod      bool                // cluster policies changed
	nodesRevision uint64              // of the state at the last update
	fresh         []*chain            // in order of creation
	released      []*chain            // references to drop once all new references exist
}

// NewCompiler returns a Compiler with an empty State.
func NewCompiler() *Compiler {
	c := &Compiler{state: NewState()}
	c.forget()
	return c
}

// forget forgets all rules, so that the next update has them again.
func (c *Compiler) forget() {
	c.attributes, c.lastClass, c.lastChain = newAttributes(), 0, 0
	for g := range c.classes {
		c.classes[g] = peerclass.New[netip.Addr](&c.lastClass)
	}
	c.chains, c.subjects = map[string]*chain{}, map[acl.Subject]*chain{}
	c.lastPending = [2]*chain{}
	c.addrs, c.namespaces = map[netip.Addr]bool{}, map[string]bool{}
	for addr := range c.state.owners {
		c.addrs[addr] = true
	}
}

// State returns the current state for use with [Decide]. The caller must not modify it.
func (c *Compiler) State() *State { return c.state }

// SetNamespace adds a namespace or replaces its labels.
func (c *Compiler) SetNamespace(name string, labels map[string]string) {
	before := c.state.namespaceLabels(name)
	c.state.SetNamespace(name, labels)
	c.relabelled(name, before)
}

// DeleteNamespace deletes a namespace's labels. The caller deletes its pods and policies
// separately.
func (c *Compiler) DeleteNamespace(name string) {
	before := c.state.namespaceLabels(name)
	c.state.DeleteNamespace(name)
	c.relabelled(name, before)
}

func (c *Compiler) relabelled(name string, before map[string]string) {
	c.namespaces[name] = true // even equal labels matter, if the namespace was not known before
	if maps.Equal(before, c.state.namespaceLabels(name)) {
		return
	}
	for _, p := range c.state.pods {
		if p.Namespace == name {
			c.touch(p.Addrs)
		}
	}
}

// SetPolicy adds or replaces a policy.
func (c *Compiler) SetPolicy(p Policy) {
	if c.state.setPolicy(p) {
		c.namespaces[p.Namespace] = true
	}
}

// DeletePolicy deletes a policy.
func (c *Compiler) DeletePolicy(name NamespacedName) {
	c.state.DeletePolicy(name)
	c.namespaces[name.Namespace] = true
}

// SetClusterPolicies replaces all cluster policies.
func (c *Compiler) SetClusterPolicies(list []ClusterPolicy) {
	if c.state.setClusterPolicies(list) {
		c.everyPod = true
	}
}

// SetNode adds or replaces a node.
func (c *Compiler) SetNode(n Node) { c.state.SetNode(n) }

// DeleteNode deletes a node.
func (c *Compiler) DeleteNode(name string) { c.state.DeleteNode(name) }

// SetPod adds or replaces a pod.
func (c *Compiler) SetPod(p Pod) {
	if before := c.state.objects[p.NamespacedName]; before != nil && reflect.DeepEqual(*before, p) {
		return
	}
	c.touch(c.state.setPod(p))
}

// DeletePod deletes a pod.
func (c *Compiler) DeletePod(name NamespacedName) { c.touch(c.state.deletePod(name)) }

// Attach adds or replaces an endpoint of this host.
func (c *Compiler) Attach(e Endpoint) { c.touch(c.state.attach(e)) }

// Detach deletes an endpoint.
func (c *Compiler) Detach(id string) { c.touch(c.state.detach(id)) }

func (c *Compiler) touch(addrs []netip.Addr) {
	for _, addr := range addrs {
		c.addrs[addr] = true
	}
}

// Update returns the rule changes since the previous call. Occasionally it returns a complete set
// of rules instead, in order to drop unused rules.
func (c *Compiler) Update() acl.Update {
	if c.worn() {
		return c.Rules()
	}
	return c.update()
}

// Rules returns all rules.
func (c *Compiler) Rules() acl.Update {
	c.forget()
	u := c.update()
	u.Reset, c.needed = true, len(c.attributes.byKey)
	return u
}

// worn reports whether most classes have no members any more, or most attributes may be of former rules.
func (c *Compiler) worn() bool {
	const spare = 1000
	if len(c.attributes.byKey) > 2*c.needed+spare {
		return true
	}
	all := c.classes[ByNamespace].Len() + c.classes[ByPod].Len()
	return all > spare && all > 2*(c.classes[ByNamespace].Used()+c.classes[ByPod].Used())+spare
}

func (c *Compiler) update() (u acl.Update) {
	lastOld := c.lastChain
	c.assign(&u)
	c.classify()
	for g, t := range c.classes {
		for _, k := range t.Added() {
			for _, ch := range c.chains {
				if ch.ID <= lastOld && ch.Groupings[g] {
					ch.admit(k, &u)
				}
			}
		}
		for _, ch := range c.fresh {
			if !ch.Groupings[g] {
				continue
			}
			for k := range t.All() {
				ch.admit(k, &u)
			}
		}
		appendTo := func(list *[]acl.Member) func(netip.Addr, uint32) {
			return func(addr netip.Addr, class uint32) {
				*list = append(*list, acl.Member{Addr: addr, Grouping: acl.Grouping(g), Class: class})
			}
		}
		t.Settle(appendTo(&u.RemovedMembers), appendTo(&u.AddedMembers))
	}
	for _, ch := range c.fresh {
		u.AddedChains = append(u.AddedChains, ch.Chain)
	}
	c.fresh = nil
	clear(c.addrs)
	clear(c.namespaces)
	c.everyPod, c.nodesRevision = false, c.state.nodesRevision
	return u
}

// assign gives the addresses of local pods the chains for the policies that apply to them.
func (c *Compiler) assign(u *acl.Update) {
	everyPod := c.everyPod || c.nodesRevision != c.state.nodesRevision && len(c.state.cluster) > 0
	if !everyPod && len(c.addrs)+len(c.namespaces) == 0 {
		return
	}
	assign := func(addr netip.Addr, chainFor func(acl.Subject) *chain) {
		for _, s := range []acl.Subject{{Direction: acl.Ingress}, {Direction: acl.Egress}, {Direction: acl.Egress, ToNode: true}} {
			s.Addr = addr
			before := c.set(s, chainFor(s), u)
			c.released = append(c.released, before)
		}
	}
	remote := maps.Clone(c.addrs) // includes the addresses of detached endpoints
	for _, e := range c.state.endpoints {
		if c.state.exempt(e) {
			continue
		}
		for _, addr := range e.Addrs {
			if everyPod || c.addrs[addr] || len(c.namespaces) > 0 && c.namespaces[c.state.podAt(addr).Namespace] {
				delete(remote, addr)
				assign(addr, func(s acl.Subject) *chain { return c.chainFor(s, c.state.podAt(addr)) })
			}
		}
	}
	for addr := range remote {
		assign(addr, func(acl.Subject) *chain { return nil })
	}
	for _, ch := range c.released {
		c.release(ch, u)
	}
	c.released = nil
}

// chainFor returns the chain for a subject of a pod, or nil if no policy restricts the subject.
func (c *Compiler) chainFor(s acl.Subject, pod *Pod) *chain {
	own := c.ownChain(s, pod)
	if s.ToNode {
		return own
	}
	mirror := c.pendingChain(s, pod, c.mirrorChain(s, pod))
	if own == nil || mirror == nil {
		return cmp.Or(own, mirror)
	}
	return c.link(Direction(s.Direction), own, mirror, true)
}

// ownChain returns the chain for the policies that select a pod, or nil if there are none.
func (c *Compiler) ownChain(s acl.Subject, pod *Pod) *chain {
	dir := Direction(s.Direction)
	tier := func(t Tier, next *chain) *chain {
		rules := c.state.activeRules(t, dir, pod)
		if s.ToNode {
			rules = toNodes(rules)
		}
		return c.tierChain(s, rules, pod, next)
	}
	switch {
	case len(c.state.isolating(dir, pod)) == 0:
		return tier(Admin, tier(Baseline, nil))
	case s.ToNode:
		return tier(Admin, nil)
	}
	return tier(Admin, c.namespaceChain(dir, pod))
}

// intern returns the chain with a key, and calls build if it does not exist. A chain gets a higher
// ID than the chains that it uses. The caller must add a reference to the chain.
func (c *Compiler) intern(key string, build func() *chain) *chain {
	ch := c.chains[key]
	if ch == nil {
		ch = build()
		for _, used := range ch.uses {
			if used != nil {
				used.refs++
			}
		}
		c.lastChain++
		ch.ID, ch.key = c.lastChain, key
		c.chains[key], c.fresh = ch, append(c.fresh, ch)
	}
	return ch
}

// set changes the chain of a subject, and returns the previous chain, which the caller must
// release. nil means that the subject is not restricted.
func (c *Compiler) set(s acl.Subject, ch *chain, u *acl.Update) (before *chain) {
	if before = c.subjects[s]; before == ch {
		return nil
	}
	if before != nil {
		u.RemovedSubjects = append(u.RemovedSubjects, withChain(s, before))
		delete(c.subjects, s)
	}
	if ch != nil {
		u.AddedSubjects = append(u.AddedSubjects, withChain(s, ch))
		ch.refs++
		c.subjects[s] = ch
	}
	return before
}

func withChain(s acl.Subject, ch *chain) acl.Subject {
	s.Chain = ch.ID
	return s
}

// release drops a reference to a chain, and removes the chain with its last reference.
func (c *Compiler) release(ch *chain, u *acl.Update) {
	if ch == nil {
		return
	}
	if ch.refs--; ch.refs > 0 {
		return
	}
	delete(c.chains, ch.key)
	u.RemovedChains = append(u.RemovedChains, ch.Chain)
	for _, used := range ch.uses {
		c.release(used, u)
	}
}

// classify gives the addresses for which something has changed their classes.
func (c *Compiler) classify() {
	if c.attributes.dependOnPolicies && len(c.namespaces) > 0 {
		for _, p := range c.state.pods {
			if c.namespaces[p.Namespace] {
				c.touch(p.Addrs)
			}
		}
	}
	for _, a := range c.attributes.added {
		features := map[netip.Addr]peerclass.Feature{}
		for addr := range c.state.owners {
			if c.addrs[addr] {
				continue
			}
			pod := c.state.podAt(addr)
			if scope := a.scope(); scope != "" && pod.Namespace != scope {
				continue
			}
			if f, ok := a.of(c.state, addr, pod); ok {
				features[addr] = f
			}
		}
		c.classes[a.grouping].Extend(features)
	}
	c.attributes.added = nil
	for addr := range c.addrs {
		features := c.features(addr)
		for g, t := range c.classes {
			t.Set(addr, features[g])
		}
	}
}

// features returns the features of an address by grouping, in order of their attributes.
func (c *Compiler) features(addr netip.Addr) (list [2][]peerclass.Feature) {
	pod := c.state.podAt(addr)
	if pod == nil {
		return list
	}
	for _, scope := range []string{"", pod.Namespace} {
		for _, a := range c.attributes.byScope[scope] {
			if f, ok := a.of(c.state, addr, pod); ok {
				list[a.grouping] = append(list[a.grouping], f)
			}
		}
	}
	for _, features := range list {
		slices.SortFunc(features, func(a, b peerclass.Feature) int { return cmp.Compare(a.ID, b.ID) })
	}
	return list
}
