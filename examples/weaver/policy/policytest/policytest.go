// Package policytest provides test vectors for network policies. Each vector lists policies and the
// connectivity between pods that results from them.
//
// The vectors come from policy-assistant in kubernetes-sigs/network-policy-api, which uses the
// generator from mattfenwick/cyclonus, and from the end-to-end tests in kubernetes/kubernetes. Both
// are licensed under Apache-2.0.
package policytest

import (
	_ "embed" // for the vectors
	"encoding/json"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"testing"

	networking "k8s.io/api/networking/v1"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/kube"
)

//go:embed testdata/netpol.json
var data []byte

// Vectors are the contents of testdata/netpol.json.
type Vectors struct {
	Namespaces map[string]map[string]string
	Pods       []Pod
	Ports      []string // such as TCP/80
	Tables     []string
	Policies   []networking.NetworkPolicy
	Cases      []Case
}

// Pod is a pod that serves all ports.
type Pod struct {
	Name    string // namespace/name
	Labels  map[string]string
	IP, IP6 netip.Addr
}

// Case is a sequence of changes with their expected effects.
type Case struct {
	Name  string
	IPv6  bool
	Steps []Step
}

// Step is a list of changes and the expected table of each port.
type Step struct {
	Do     []Change
	Expect []int
	Pods   []string // order of rows and columns; nil means Vectors.Pods
}

// Change changes the cluster. One of its fields is set, and the labels and addresses that belong to it.
type Change struct {
	Create, Update                                   *int
	Delete                                           string
	CreateNamespace, LabelNamespace, DeleteNamespace string
	CreatePod, LabelPod, DeletePod                   string
	Labels                                           map[string]string
	IP, IP6                                          netip.Addr
}

// Load returns the vectors.
func Load(t testing.TB) *Vectors {
	t.Helper()
	var v Vectors
	if err := json.Unmarshal(data, &v); err != nil {
		t.Fatal(err)
	}
	return &v
}

// Cluster receives the changes of a case. [policy.State] implements it.
type Cluster interface {
	SetNamespace(name string, labels map[string]string)
	DeleteNamespace(name string)
	SetPod(policy.Pod)
	DeletePod(policy.NamespacedName)
	SetPolicy(policy.Policy)
	DeletePolicy(policy.NamespacedName)
}

// World runs a case step by step.
type World struct {
	vectors *Vectors
	ipv6    bool
	cluster Cluster
	pods    map[string]Pod
}

// Play returns a World at the beginning of a case: with all pods, and without policies.
func (v *Vectors) Play(c Case, cluster Cluster) *World {
	w := &World{vectors: v, ipv6: c.IPv6, cluster: cluster, pods: map[string]Pod{}}
	for name, labels := range v.Namespaces {
		cluster.SetNamespace(name, labels)
	}
	for _, p := range v.Pods {
		w.setPod(p)
	}
	return w
}

func (w *World) setPod(p Pod) {
	w.pods[p.Name] = p
	pod := policy.Pod{NamespacedName: Name(p.Name), Labels: p.Labels, Addrs: []netip.Addr{w.Addr(p)}}
	for _, port := range w.vectors.Ports {
		protocol, number := Port(port)
		name := "serve-" + strconv.Itoa(int(number)) + "-" + strings.ToLower(protocol.String())
		pod.Ports = append(pod.Ports, policy.NamedPort{Name: name, Protocol: protocol, Port: number})
	}
	w.cluster.SetPod(pod)
}

// Addr returns the address of a pod in the case.
func (w *World) Addr(p Pod) netip.Addr {
	if w.ipv6 {
		return p.IP6
	}
	return p.IP
}

// Name parses "namespace/name".
func Name(text string) policy.NamespacedName {
	namespace, name, _ := strings.Cut(text, "/")
	return policy.NamespacedName{Namespace: namespace, Name: name}
}

// Port parses a port such as "TCP/80".
func Port(text string) (policy.Protocol, uint16) {
	protocol, number, _ := strings.Cut(text, "/")
	n, err := strconv.ParseUint(number, 10, 16)
	if err != nil {
		panic(err) // the vectors are part of this package
	}
	return map[string]policy.Protocol{"TCP": policy.TCP, "UDP": policy.UDP, "SCTP": policy.SCTP}[protocol], uint16(n)
}

// Do applies the changes of a step.
func (w *World) Do(t testing.TB, s Step) {
	t.Helper()
	for _, c := range s.Do {
		switch {
		case c.Create != nil:
			w.setPolicy(t, *c.Create)
		case c.Update != nil:
			w.setPolicy(t, *c.Update)
		case c.Delete != "":
			w.cluster.DeletePolicy(Name(c.Delete))
		case c.CreateNamespace != "":
			w.cluster.SetNamespace(c.CreateNamespace, c.Labels)
		case c.LabelNamespace != "":
			w.cluster.SetNamespace(c.LabelNamespace, c.Labels)
		case c.DeleteNamespace != "":
			for name := range w.pods {
				if Name(name).Namespace == c.DeleteNamespace {
					w.deletePod(name)
				}
			}
			w.cluster.DeleteNamespace(c.DeleteNamespace)
		case c.CreatePod != "":
			w.setPod(Pod{Name: c.CreatePod, Labels: c.Labels, IP: c.IP, IP6: c.IP6})
		case c.LabelPod != "":
			p := w.pods[c.LabelPod]
			p.Labels = c.Labels
			w.setPod(p)
		case c.DeletePod != "":
			w.deletePod(c.DeletePod)
		default:
			t.Fatalf("unknown change %+v", c)
		}
	}
}

func (w *World) deletePod(name string) {
	delete(w.pods, name)
	w.cluster.DeletePod(Name(name))
}

func (w *World) setPolicy(t testing.TB, i int) {
	t.Helper()
	p, problems := kube.Policy(&w.vectors.Policies[i])
	if len(problems) > 0 {
		t.Fatalf("policy %d: %v", i, problems)
	}
	w.cluster.SetPolicy(p)
}

// Pair is an expected result.
type Pair struct {
	From, To string
	policy.Connection
	Allowed bool
}

// Pairs returns the expected results of a step for the port with an index. Pairs of a pod with itself are left out.
func (w *World) Pairs(s Step, port int) (list []Pair) {
	names := s.Pods
	if names == nil {
		for _, p := range w.vectors.Pods {
			names = append(names, p.Name)
		}
	}
	protocol, number := Port(w.vectors.Ports[port])
	for i, row := range strings.Fields(w.vectors.Tables[s.Expect[port]]) {
		for j, cell := range row {
			if cell == '#' {
				continue
			}
			from, to := w.pods[names[i]], w.pods[names[j]]
			list = append(list, Pair{From: from.Name, To: to.Name, Allowed: cell == '.', Connection: policy.Connection{
				Source: w.Addr(from), Destination: w.Addr(to), Protocol: protocol, Port: number,
			}})
		}
	}
	return slices.Clip(list)
}
