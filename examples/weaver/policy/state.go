package policy

import (
	"cmp"
	"maps"
	"net"
	"net/netip"
	"reflect"
	"slices"

	"github.com/overweave/overweave/fastdp/allow/acl"
)

// nameLabel is a label that each namespace has.
const nameLabel = "kubernetes.io/metadata.name"

// State holds the input of a decision: namespaces, pods, nodes, policies and this host's endpoints.
// Objects may be added in any order, and may refer to objects that do not exist yet.
//
// A State is not safe for concurrent use. It retains the objects passed to it, so the caller must
// not modify them or their maps and slices afterwards.
type State struct {
	namespaces map[string]map[string]string
	policies   map[string][]*Policy // by namespace, sorted by name
	revision   uint64               // of the latest policy
	objects    map[NamespacedName]*Pod
	endpoints  map[string]Endpoint
	local      map[NamespacedName][]string // IDs of endpoints

	cluster       []ClusterPolicy // in the order of evaluation
	nodes         map[string]Node
	nodesRevision uint64 // changes with any node

	pods   map[podKey]*Pod         // objects together with their endpoints, and pods of this host without an object
	owners map[netip.Addr][]podKey // pods that claim an address, its owner last: see compareOwners
}

// podKey identifies a pod. One on this host may have the name of another that the API server describes: the server does not know it yet, or
// it was deleted by force and still runs, while its successor runs elsewhere.
type podKey struct {
	NamespacedName
	unknown bool // no object describes the pod
}

// Endpoint is an interface of a pod on this host.
type Endpoint struct {
	ID     string // identifies the interface
	Pod    NamespacedName
	PodUID string // may be empty
	Addrs  []netip.Addr
	// Subnets are the subnets in which other pods get their addresses. If a Deny rule concerns
	// this pod, the pod cannot reach unknown addresses in them on the rule's ports, nor be
	// reached by them, until the API server has reported its own address.
	Subnets []netip.Prefix
	// Secondary leaves the interface outside all policies while the pod's status shows that another
	// network provides the pod's primary interface. Its addresses then belong to no pod.
	Secondary bool

	Port string           // the host's end of the interface; it need not exist yet
	MAC  net.HardwareAddr // MAC address inside the pod
	// DropBroadcast makes the port drop broadcast for the pod, and the multicast groups that the
	// kernel joins by itself, such as 224.0.0.1. Package enforce sets it; see [State.RestrictsIngress].
	DropBroadcast bool
}

// Guarded returns the endpoint as the packet filter's guard needs it.
func (e Endpoint) Guarded() acl.Endpoint {
	return acl.Endpoint{Port: e.Port, MAC: e.MAC, Addrs: e.Addrs, OpenIngress: !e.DropBroadcast}
}

// NewState returns an empty State.
func NewState() *State {
	return &State{
		namespaces: map[string]map[string]string{}, policies: map[string][]*Policy{}, objects: map[NamespacedName]*Pod{},
		endpoints: map[string]Endpoint{}, local: map[NamespacedName][]string{}, nodes: map[string]Node{},
		pods: map[podKey]*Pod{}, owners: map[netip.Addr][]podKey{},
	}
}

// SetNamespace adds a namespace or replaces its labels.
func (s *State) SetNamespace(name string, labels map[string]string) {
	s.namespaces[name] = withName(name, labels)
}

// DeleteNamespace deletes a namespace's labels. The caller deletes its pods and policies
// separately.
func (s *State) DeleteNamespace(name string) { delete(s.namespaces, name) }

// namespaceLabels returns the labels of a namespace, which are only its name if the namespace is not known.
func (s *State) namespaceLabels(name string) map[string]string {
	if labels, known := s.namespaces[name]; known {
		return labels
	}
	return withName(name, nil)
}

// withName returns labels with that of the namespace's name.
func withName(name string, labels map[string]string) map[string]string {
	if labels[nameLabel] == name {
		return labels
	}
	all := make(map[string]string, len(labels)+1)
	maps.Copy(all, labels)
	all[nameLabel] = name
	return all
}

// SetPolicy adds or replaces a policy.
func (s *State) SetPolicy(p Policy) { s.setPolicy(p) }

// setPolicy reports whether the policy differs from the former one.
func (s *State) setPolicy(p Policy) bool {
	list := s.policies[p.Namespace]
	i, found := slices.BinarySearchFunc(list, p.Name, comparePolicy)
	if found {
		if p.revision = list[i].revision; reflect.DeepEqual(*list[i], p) {
			return false
		}
	}
	s.revision++
	p.revision = s.revision
	if found {
		list = slices.Clone(list)
		list[i] = &p
	} else {
		list = slices.Insert(slices.Clip(list), i, &p)
	}
	s.policies[p.Namespace] = list
	return true
}

// DeletePolicy deletes a policy.
func (s *State) DeletePolicy(name NamespacedName) {
	list := s.policies[name.Namespace]
	if i, found := slices.BinarySearchFunc(list, name.Name, comparePolicy); found {
		s.policies[name.Namespace] = slices.Delete(slices.Clone(list), i, i+1)
	}
	if len(s.policies[name.Namespace]) == 0 {
		delete(s.policies, name.Namespace)
	}
}

func comparePolicy(p *Policy, name string) int { return cmp.Compare(p.Name, name) }

// SetPod adds or replaces a pod.
func (s *State) SetPod(p Pod) { s.setPod(p) }

// DeletePod deletes a pod.
func (s *State) DeletePod(name NamespacedName) { s.deletePod(name) }

// Attach adds or replaces an endpoint on this host. From then on its addresses belong to its pod,
// even if the pod is not known yet.
func (s *State) Attach(e Endpoint) { s.attach(e) }

// Detach deletes an endpoint.
func (s *State) Detach(id string) { s.detach(id) }

// The functions below return the addresses whose owner may have changed.

func (s *State) setPod(p Pod) []netip.Addr {
	s.objects[p.NamespacedName] = &p
	return s.refresh(p.NamespacedName)
}

func (s *State) deletePod(name NamespacedName) []netip.Addr {
	delete(s.objects, name)
	return s.refresh(name)
}

func (s *State) attach(e Endpoint) []netip.Addr {
	touched := s.detach(e.ID)
	s.endpoints[e.ID] = e
	s.local[e.Pod] = append(s.local[e.Pod], e.ID)
	return append(touched, s.refresh(e.Pod)...)
}

func (s *State) detach(id string) []netip.Addr {
	e, known := s.endpoints[id]
	if !known {
		return nil
	}
	delete(s.endpoints, id)
	s.local[e.Pod] = slices.DeleteFunc(s.local[e.Pod], func(other string) bool { return other == id })
	if len(s.local[e.Pod]) == 0 {
		delete(s.local, e.Pod)
	}
	return s.refresh(e.Pod)
}

// refresh combines the object of a pod with its endpoints on this host. Those with another UID belong to another pod of that name.
func (s *State) refresh(name NamespacedName) []netip.Addr {
	known, unknown := s.objects[name], (*Pod)(nil)
	for _, id := range s.local[name] {
		e := s.endpoints[id]
		switch {
		case s.exempt(e):
		case describes(known, e):
			known = known.with(e.Addrs)
		case unknown == nil:
			unknown = &Pod{NamespacedName: name, UID: e.PodUID, Addrs: e.Addrs, Unknown: true}
		default:
			unknown = unknown.with(e.Addrs)
		}
	}
	return append(s.replace(podKey{name, false}, known), s.replace(podKey{name, true}, unknown)...)
}

// with returns the pod with further addresses.
func (p *Pod) with(addrs []netip.Addr) *Pod {
	missing := without(addrs, p.Addrs)
	if len(missing) == 0 {
		return p
	}
	merged := *p
	merged.Addrs = slices.Concat(p.Addrs, missing)
	return &merged
}

// replace replaces a pod, or deletes it if after is nil.
func (s *State) replace(key podKey, after *Pod) (touched []netip.Addr) {
	var old, addrs []netip.Addr
	if before := s.pods[key]; before != nil {
		old = before.Addrs
	}
	if after != nil {
		addrs = after.Addrs
		s.pods[key] = after
	} else {
		delete(s.pods, key)
	}
	for _, addr := range without(old, addrs) {
		s.owners[addr] = slices.DeleteFunc(s.owners[addr], func(k podKey) bool { return k == key })
		if len(s.owners[addr]) == 0 {
			delete(s.owners, addr)
		}
		touched = append(touched, addr)
	}
	for _, addr := range without(addrs, old) {
		s.owners[addr] = append(s.owners[addr], key)
	}
	for _, addr := range addrs {
		slices.SortStableFunc(s.owners[addr], func(a, b podKey) int { return s.compareOwners(addr, a, b) })
	}
	return append(touched, addrs...)
}

// compareOwners returns a positive number if pod a rather than pod b has an address that both claim: the API server keeps the pods of a
// lost node, whose addresses other nodes reuse. A pod with the address on this host has it. Otherwise the pod whose network is newer does.
func (s *State) compareOwners(addr netip.Addr, a, b podKey) int {
	here := func(key podKey) int {
		if slices.ContainsFunc(s.local[key.NamespacedName], func(id string) bool {
			e := s.endpoints[id]
			return slices.Contains(e.Addrs, addr) && describes(s.objects[key.NamespacedName], e) != key.unknown
		}) {
			return 1
		}
		return 0
	}
	return cmp.Or(here(a)-here(b), s.pods[a].Since.Compare(s.pods[b].Since))
}

// describes reports whether an object is that of the endpoint's pod.
func describes(p *Pod, e Endpoint) bool {
	return p != nil && (p.UID == "" || e.PodUID == "" || p.UID == e.PodUID)
}

// without returns the elements of a that are not in b.
func without(a, b []netip.Addr) (list []netip.Addr) {
	for _, addr := range a {
		if !slices.Contains(b, addr) {
			list = append(list, addr)
		}
	}
	return list
}

// PodAt returns the pod that has an address. Several pods can claim an address until the API server
// reports that the old pod has terminated. PodAt then prefers a pod on this host, and otherwise the
// pod whose network was set up last.
func (s *State) PodAt(addr netip.Addr) (Pod, bool) {
	if p := s.podAt(addr); p != nil {
		return *p, true
	}
	return Pod{}, false
}

func (s *State) podAt(addr netip.Addr) *Pod {
	if owners := s.owners[addr]; len(owners) > 0 {
		return s.pods[owners[len(owners)-1]]
	}
	return nil
}

// Pod returns a pod by its name.
func (s *State) Pod(name NamespacedName) (Pod, bool) {
	if p := s.pod(name); p != nil {
		return *p, true
	}
	return Pod{}, false
}

func (s *State) pod(name NamespacedName) *Pod {
	return cmp.Or(s.pods[podKey{name, false}], s.pods[podKey{name, true}])
}

// Selected reports whether a policy isolates the pod that has an address, or applies rules to it.
func (s *State) Selected(addr netip.Addr) bool {
	pod := s.podAt(addr)
	return pod != nil && slices.ContainsFunc([]Direction{Ingress, Egress}, func(dir Direction) bool {
		return len(s.isolating(dir, pod)) > 0 || len(s.activeRules(Admin, dir, pod)) > 0 || len(s.activeRules(Baseline, dir, pod)) > 0
	})
}

// RestrictsIngress reports whether the pod that has an address is isolated for ingress, or is the
// subject of an ingress Deny rule.
func (s *State) RestrictsIngress(addr netip.Addr) bool {
	pod := s.podAt(addr)
	return pod != nil && (len(s.isolating(Ingress, pod)) > 0 ||
		slices.ContainsFunc(s.activeRules(Admin, Ingress, pod), activeRule.denies) ||
		slices.ContainsFunc(s.activeRules(Baseline, Ingress, pod), activeRule.denies))
}

// Local reports whether an address belongs to an endpoint of this host, and policies apply to that endpoint.
func (s *State) Local(addr netip.Addr) bool {
	for _, e := range s.endpoints {
		if slices.Contains(e.Addrs, addr) && !s.exempt(e) {
			return true
		}
	}
	return false
}
