package policy

import (
	"cmp"
	"fmt"
	"net/netip"
	"reflect"
	"slices"

	"github.com/overweave/overweave/fastdp/allow/acl"
)

// Tier places a [ClusterPolicy] before or after the policies of namespaces.
type Tier string

// Tiers.
const (
	Admin    Tier = "Admin"    // evaluated first, so that namespaces cannot override it
	Baseline Tier = "Baseline" // evaluated last, and only for pods that no Policy isolates
)

// Action is the effect of a [ClusterRule].
type Action string

// Actions. Any other value denies.
const (
	ActionAccept = Action(acl.Accept)
	ActionDeny   = Action(acl.Deny)
	ActionPass   = Action(acl.Pass) // skip the remaining rules of the tier
)

// ClusterPolicy is a ClusterNetworkPolicy (policy.networking.k8s.io). Unlike a [Policy], it does
// not isolate the pods that it selects: the first rule that matches a connection decides.
type ClusterPolicy struct {
	Name string
	Tier Tier
	// Priority orders the policies of a tier, lowest first. Equal priorities are ordered by name.
	Priority int
	// Namespaces and Pods select the pods to which the rules apply.
	Namespaces, Pods Selector
	Rules            [2][]ClusterRule // by Direction

	revision uint64 // differs for policies that are not equal
}

// ID returns the name under which decisions and problems report the policy, such as "Admin/dns".
// The tier takes the place of the namespace. Namespaces are lower case, so the ID is unambiguous.
func (p *ClusterPolicy) ID() NamespacedName { return NamespacedName{string(p.Tier), p.Name} }

// ClusterRule applies an action to the connections that match its Rule. A cluster policy has no
// namespace of its own, so peers that select pods must set Namespaces.
type ClusterRule struct {
	Name   string // optional
	Action Action
	Rule
	// Nodes selects further peers: the addresses of the nodes that match one of the selectors. The
	// rule matches all peers only if both Peers and Nodes are empty.
	Nodes []Selector `json:",omitempty"`
}

// Node is a Kubernetes node.
type Node struct {
	Name   string
	Labels map[string]string
	Addrs  []netip.Addr
}

// SetClusterPolicies replaces all cluster policies.
func (s *State) SetClusterPolicies(list []ClusterPolicy) { s.setClusterPolicies(list) }

// setClusterPolicies reports whether any policy has changed.
func (s *State) setClusterPolicies(list []ClusterPolicy) (changed bool) {
	list = slices.SortedFunc(slices.Values(list), compareClusterPolicies)
	for i := range list {
		p := &list[i]
		if j, found := slices.BinarySearchFunc(s.cluster, *p, compareClusterPolicies); found {
			if p.revision = s.cluster[j].revision; reflect.DeepEqual(*p, s.cluster[j]) {
				continue
			}
		}
		s.revision++
		p.revision, changed = s.revision, true
	}
	changed = changed || len(list) != len(s.cluster)
	s.cluster = list
	return changed
}

func compareClusterPolicies(a, b ClusterPolicy) int {
	return cmp.Or(cmp.Compare(a.Tier, b.Tier), cmp.Compare(a.Priority, b.Priority), cmp.Compare(a.Name, b.Name))
}

// ClusterPolicies returns all cluster policies in the order of evaluation.
func (s *State) ClusterPolicies() []ClusterPolicy { return slices.Clone(s.cluster) }

// SetNode adds or replaces a node.
func (s *State) SetNode(n Node) {
	if !reflect.DeepEqual(s.nodes[n.Name], n) {
		s.nodes[n.Name] = n
		s.nodesRevision++
	}
}

// DeleteNode deletes a node.
func (s *State) DeleteNode(name string) {
	delete(s.nodes, name)
	s.nodesRevision++
}

// NodeAt returns the node that has an address.
func (s *State) NodeAt(addr netip.Addr) (found Node, ok bool) {
	for _, n := range s.nodes {
		if slices.Contains(n.Addrs, addr) && (!ok || n.Name < found.Name) {
			found, ok = n, true
		}
	}
	return found, ok
}

// HostPod returns the pod in a node's own network that declares a port.
func (s *State) HostPod(n Node, protocol Protocol, port uint16) (Pod, bool) {
	declares := func(p NamedPort) bool { return p.Protocol == protocol && p.Port == port }
	for _, p := range s.objects {
		if p.HostNetwork && n.runs(p) && slices.ContainsFunc(p.Ports, declares) {
			return *p, true
		}
	}
	return Pod{}, false
}

func (n Node) runs(p *Pod) bool {
	return slices.ContainsFunc(p.Node, func(a netip.Addr) bool { return slices.Contains(n.Addrs, a) })
}

// runsOn reports whether an address belongs to the node of a pod, which may be nil.
func (s *State) runsOn(pod *Pod, addr netip.Addr) bool {
	if pod == nil || slices.Contains(pod.Node, addr) {
		return pod != nil
	}
	if s.podAt(addr) != nil { // the common case, which needs no search
		return false
	}
	n, _ := s.NodeAt(addr)
	return n.runs(pod)
}

// activeRule is a cluster rule that applies to a pod.
type activeRule struct {
	*ClusterRule
	policy *ClusterPolicy
	index  int
	action Action // overrides the rule's Action

	widened  bool // named ports were replaced; see withoutNames
	mirrored bool // see mirror
}

// withoutNames returns the form of a Deny or Pass rule for a destination whose named ports are not
// known yet. Any port may have the name, so a rule with named ports fails closed.
func (r activeRule) withoutNames() activeRule {
	if r.action != ActionAccept && slices.ContainsFunc(r.Ports, func(p Port) bool { return p.Name != "" }) {
		rule := *r.ClusterRule
		rule.Ports = widen(rule.Ports)
		r.ClusterRule, r.action, r.widened = &rule, ActionDeny, true
	}
	return r
}

// widen replaces each named port with all ports of its protocol.
func widen(ports []Port) []Port {
	ports = slices.Clone(ports)
	for i, p := range ports {
		if p.Name != "" {
			ports[i] = Port{Protocol: p.Protocol}
		}
	}
	return ports
}

// forPeer reports whether the rule's peers include an address, and returns the rule as it applies to
// that address. pod is the owner of the address, or nil. If missing labels leave the answer open, the
// rule fails closed as in activeRules.
func (r activeRule) forPeer(s *State, dir Direction, addr netip.Addr, pod *Pod) (_ activeRule, ok bool) {
	peers := r.withNodes(s, func(a netip.Addr) bool { return a == addr }).Peers
	ok = len(peers) == 0 || slices.ContainsFunc(peers, func(p Peer) bool { return p.matches(s, "", addr, pod) })
	if pod == nil || !pod.Unknown || r.action == ActionAccept {
		return r, ok
	}
	labels, namespaceKnown := s.namespaces[pod.Namespace]
	mayMatch := func(p Peer) bool { return p.Namespaces != nil && (!namespaceKnown || p.Namespaces.Matches(labels)) }
	if !ok && slices.ContainsFunc(peers, mayMatch) {
		r.action, ok = ActionDeny, true
	}
	if dir == Egress {
		r = r.withoutNames()
	}
	return r, ok
}

// String returns for instance `rule 2 "dns" of policy Admin/platform`.
func (r activeRule) String() string { return describeRule(r.policy.ID(), r.index, r.Name) }

func describeRule(policy NamespacedName, index int, name string) string {
	if name == "" {
		return fmt.Sprintf("rule %d of policy %s", index+1, policy)
	}
	return fmt.Sprintf("rule %d %q of policy %s", index+1, name, policy)
}

// activeRules returns the rules of a tier that apply to a pod, in the order of evaluation.
//
// If missing labels leave it open whether a policy selects the pod, the policy fails closed: its
// Accept rules are left out, and its Pass rules deny.
func (s *State) activeRules(tier Tier, dir Direction, pod *Pod) (list []activeRule) {
	labels := s.namespaceLabels(pod.Namespace)
	_, namespaceKnown := s.namespaces[pod.Namespace]
	for i := range s.cluster {
		p := &s.cluster[i]
		if p.Tier != tier || len(p.Rules[dir]) == 0 {
			continue
		}
		namespaceOpen := pod.Unknown && !namespaceKnown && len(p.Namespaces) > 0
		podOpen := pod.Unknown && len(p.Pods) > 0
		if !namespaceOpen && !p.Namespaces.Matches(labels) || !podOpen && !p.Pods.Matches(pod.Labels) {
			continue
		}
		certain := !namespaceOpen && !podOpen
		for j := range p.Rules[dir] {
			r := activeRule{ClusterRule: &p.Rules[dir][j], policy: p, index: j, action: ActionDeny}
			if certain && (r.Action == ActionAccept || r.Action == ActionPass) {
				r.action = r.Action
			} else if r.Action == ActionAccept {
				continue
			}
			if pod.Unknown && dir == Ingress {
				r = r.withoutNames()
			}
			list = append(list, r)
		}
	}
	return list
}

// withNodes returns the rule with a peer for each address of the nodes that it selects. It leaves
// out the addresses that keep rejects.
func (r *ClusterRule) withNodes(s *State, keep func(netip.Addr) bool) Rule {
	if len(r.Nodes) == 0 {
		return r.Rule
	}
	// The zero Peer matches nothing. Without it, a rule that selects no node would match everything.
	peers := append(slices.Clip(r.Peers), Peer{})
	for _, n := range s.nodes {
		for _, addr := range n.Addrs {
			if keep(addr) && slices.ContainsFunc(r.Nodes, func(s Selector) bool { return s.Matches(n.Labels) }) {
				peers = append(peers, Peer{Block: netip.PrefixFrom(addr, addr.BitLen())})
			}
		}
	}
	return Rule{Peers: peers, Ports: r.Ports}
}
