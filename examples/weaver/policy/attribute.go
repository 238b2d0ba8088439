package policy

import (
	"fmt"
	"net/netip"

	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/internal/base/peerclass"
)

// The groupings of pods into classes. There are two groupings, because a single partition would need
// a class for every combination of namespace and application.
const (
	ByNamespace acl.Grouping = iota // for rules that select whole namespaces
	ByPod                           // for rules that select individual pods
)

// attribute is a property of the pods at the other end of a connection on which a rule depends: that a peer of the rule matches
// them, or which number they give a named port. Rules with equal conditions share it.
type attribute struct {
	id        uint32 // in order of creation
	grouping  acl.Grouping
	namespace string // of the policy
	peer      Peer   // used if port has no name
	port      Port
}

// of returns whether a pod has the attribute at one of its addresses.
func (a *attribute) of(s *State, addr netip.Addr, pod *Pod) (peerclass.Feature, bool) {
	if a.port.Name != "" {
		n := pod.port(a.port.Name, a.port.Protocol)
		return peerclass.Feature{ID: a.id, Value: n}, n != 0
	}
	return peerclass.Feature{ID: a.id}, a.peer.matches(s, a.namespace, addr, pod)
}

// scope returns the only namespace whose pods can have the attribute, or "".
func (a *attribute) scope() string {
	if a.port.Name == "" && a.peer.Pods != nil && a.peer.Namespaces == nil {
		return a.namespace
	}
	return ""
}

// attributes holds the attributes that chains have used.
type attributes struct {
	byKey   map[string]*attribute
	byScope map[string][]*attribute // in order of their IDs
	added   []*attribute            // since the last review of the pods

	dependOnPolicies bool // some attribute tells whether a policy isolates the pod
}

func newAttributes() attributes {
	return attributes{byKey: map[string]*attribute{}, byScope: map[string][]*attribute{}}
}

// ofPeer returns the attribute that a peer in a policy of a namespace matches. If named is true, the rule has a port with a name.
// Then both attributes must be of the same grouping.
func (t *attributes) ofPeer(namespace string, p Peer, named bool) *attribute {
	a := attribute{grouping: ByPod, namespace: namespace, peer: p}
	if !named && p.only == anyPod && (p.Pods == nil || len(*p.Pods) == 0) && (p.Pods != nil || p.Namespaces != nil) {
		a.grouping = ByNamespace
	}
	key := fmt.Appendf(nil, "%d %d ", a.grouping, p.only)
	switch {
	case p.Namespaces == nil && p.Pods == nil:
		key = fmt.Appendf(key, "block %s %s", p.Block, p.Except)
	case p.Namespaces == nil:
		key = p.Pods.appendKey(fmt.Appendf(key, "pods in %q ", namespace))
	default:
		key = p.Namespaces.appendKey(append(key, "namespaces "...))
		if p.Pods != nil {
			key = p.Pods.appendKey(append(key, " pods "...))
		}
	}
	t.dependOnPolicies = t.dependOnPolicies || p.only == isolatedIngress || p.only == isolatedEgress
	return t.intern(string(key), a)
}

// ofPort returns the attribute to have a port with a name.
func (t *attributes) ofPort(p Port) *attribute {
	return t.intern(fmt.Sprintf("port %d %q", p.Protocol, p.Name), attribute{grouping: ByPod, port: p})
}

func (t *attributes) intern(key string, a attribute) *attribute {
	if known := t.byKey[key]; known != nil {
		return known
	}
	t.byKey[key] = &a
	a.id = uint32(len(t.byKey))
	t.byScope[a.scope()] = append(t.byScope[a.scope()], &a)
	t.added = append(t.added, &a)
	return &a
}
