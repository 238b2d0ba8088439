package policy

import (
	"encoding/binary"
	"fmt"

	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/internal/base/peerclass"
)

// chain is a compiled [acl.Chain]: what a list of policies allows the pods that it isolates in one direction.
type chain struct {
	acl.Chain
	key   string
	refs  int                        // subjects and other chains
	uses  []*chain                   // the chains that Steps, Tier and Next refer to
	ports map[uint32][]acl.PortRange // by the ID of an attribute
	named map[uint32][]*attribute    // names of ports at peers; only for egress
}

// number returns the ID of the chain, or 0 for nil.
func (c *chain) number() uint32 {
	if c == nil {
		return 0
	}
	return c.ID
}

// selected is a policy that isolates a pod. Its rules may not apply to the pod: see [Policy.selects].
type selected struct {
	*Policy
	applies bool
}

// isolating returns the policies that isolate a pod in a direction.
func (s *State) isolating(dir Direction, pod *Pod) (list []selected) {
	for _, p := range s.policies[pod.Namespace] {
		if isolates, applies := p.selects(dir, pod); isolates {
			list = append(list, selected{p, applies})
		}
	}
	return list
}

// namespaceChain returns the chain for the policies that isolate a pod, or nil if there are none.
// Pods share the chain if the same revisions of policies apply to them.
func (c *Compiler) namespaceChain(dir Direction, pod *Pod) *chain {
	list := c.state.isolating(dir, pod)
	if len(list) == 0 {
		return nil
	}
	key := fmt.Appendf(nil, "%d", dir)
	var rules []Rule
	for _, p := range list {
		if !p.applies {
			continue // it denies like any other
		}
		key, rules = binary.AppendUvarint(key, p.revision), append(rules, p.Rules[dir]...)
		for i := range p.Rules[dir] {
			key = p.Rules[dir][i].appendPorts(key, dir, pod)
		}
	}
	return c.intern(string(key), func() *chain { return compile(&c.attributes, dir, pod.Namespace, rules, pod) })
}

// appendPorts appends the numbers that a pod gives to the named ports of an ingress rule. The
// compiled rule contains these numbers, so only pods that agree on them can share it.
func (r *Rule) appendPorts(key []byte, dir Direction, pod *Pod) []byte {
	for _, port := range r.Ports {
		if dir == Ingress && port.Name != "" {
			key = binary.BigEndian.AppendUint16(key, pod.port(port.Name, port.Protocol))
		}
	}
	return key
}

// compile compiles the rules of a namespace for the other end of a pod's connections.
func compile(t *attributes, dir Direction, namespace string, rules []Rule, pod *Pod) *chain {
	c := &chain{ports: map[uint32][]acl.PortRange{}, named: map[uint32][]*attribute{}}
	c.Direction = acl.Direction(dir)
	var grants []acl.Grant
	for _, r := range rules {
		fixed, names := resolve(dir, r.Ports, pod)
		if len(fixed)+len(names) == 0 {
			continue
		}
		for _, s := range r.spans() {
			if len(fixed) > 0 {
				grants = append(grants, acl.Grant{Span: s, Ports: fixed})
			}
		}
		for _, peer := range r.selectors(len(names) > 0) {
			a := t.ofPeer(namespace, peer, len(names) > 0)
			c.ports[a.id], c.Groupings[a.grouping] = append(c.ports[a.id], fixed...), true
			for _, name := range names {
				c.named[a.id] = append(c.named[a.id], t.ofPort(name))
			}
		}
	}
	c.Blocks = acl.MergeGrants(grants)
	for a, ports := range c.ports {
		c.ports[a] = acl.MergePorts(ports)
	}
	return c
}

// resolve returns the ports of a rule as ranges, except those that have a name at the other end.
func resolve(dir Direction, ports []Port, pod *Pod) (fixed []acl.PortRange, names []Port) {
	if len(ports) == 0 {
		return []acl.PortRange{acl.AllPorts}, nil
	}
	for _, p := range ports {
		switch {
		case p.Protocol == AnyProtocol:
		case p.Name != "" && dir == Egress:
			names = append(names, p)
		case p.Name != "":
			if n := pod.port(p.Name, p.Protocol); n != 0 {
				fixed = append(fixed, p.between(n, n))
			}
		default:
			if r := p.fixed(); r.First <= r.Last {
				fixed = append(fixed, r)
			}
		}
	}
	return acl.MergePorts(fixed), names
}

// spans returns the addresses that the rule allows whether or not they belong to pods.
func (r *Rule) spans() (list []acl.Span) {
	if len(r.Peers) == 0 {
		return everywhere
	}
	for i := range r.Peers {
		if p := &r.Peers[i]; p.Namespaces == nil && p.Pods == nil {
			list = append(list, p.spans()...)
		}
	}
	return list
}

// selectors returns the peers of the rule that depend on pods. If the rule has ports with names of the other pod, these are all.
func (r *Rule) selectors(named bool) (list []Peer) {
	if len(r.Peers) == 0 && named {
		return []Peer{{Namespaces: &Selector{}}}
	}
	for _, p := range r.Peers {
		if p.Namespaces != nil || p.Pods != nil || named && p.Block.IsValid() {
			list = append(list, p)
		}
	}
	return list
}

// allowed returns the ports that the chain allows for the members of a class, apart from its blocks.
func (c *chain) allowed(k *peerclass.Class) []acl.PortRange {
	var list []acl.PortRange
	for _, f := range k.Features {
		fixed, known := c.ports[f.ID]
		if !known {
			continue
		}
		list = append(list, fixed...)
		for _, name := range c.named[f.ID] {
			if n, ok := k.Value(name.id); ok {
				list = append(list, name.port.between(n, n))
			}
		}
	}
	return acl.MergePorts(list)
}

// admit adds the entries for a class to an update.
func (c *chain) admit(k *peerclass.Class, u *acl.Update) {
	for _, p := range c.allowed(k) {
		u.AddedEntries = append(u.AddedEntries, acl.Entry{Chain: c.ID, Class: k.ID, Ports: p})
	}
}
