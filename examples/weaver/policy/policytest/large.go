package policytest

import (
	"fmt"
	"net/netip"

	"github.com/overweave/overweave/examples/weaver/policy"
)

// Large generates a cluster whose namespaces run applications of five pods each. Each namespace has
// ten policies, including the most common kinds: deny everything, and allow DNS, the namespace
// itself, monitoring and ingress controllers.
type Large struct {
	Namespaces, Pods int // Pods in each namespace
}

// Fill adds everything to a cluster.
func (l Large) Fill(c Cluster) {
	for n := range l.Namespaces {
		name := l.Namespace(n)
		c.SetNamespace(name, map[string]string{"team": fmt.Sprint(n % 7)})
		for i := range l.Pods {
			c.SetPod(l.Pod(n, i))
		}
		for _, p := range l.policies(name, n) {
			c.SetPolicy(p)
		}
	}
}

// Namespace returns the name of a namespace.
func (Large) Namespace(n int) string { return fmt.Sprintf("ns%d", n) }

// Pod returns a pod of a namespace.
func (l Large) Pod(n, i int) policy.Pod {
	number := n*l.Pods + i + 1
	return policy.Pod{
		NamespacedName: policy.NamespacedName{Namespace: l.Namespace(n), Name: fmt.Sprintf("pod%d", i)},
		Labels:         map[string]string{"app": fmt.Sprintf("app%d", i/5), "tier": fmt.Sprint(i % 3)},
		Addrs:          []netip.Addr{netip.AddrFrom4([4]byte{10, 32, byte(number >> 8), byte(number)})},
		Ports:          []policy.NamedPort{{Name: "http", Protocol: policy.TCP, Port: uint16(8000 + i%3)}},
	}
}

func (l Large) policies(namespace string, n int) (list []policy.Policy) {
	app := func(i int) policy.Selector { return policy.Equal(map[string]string{"app": fmt.Sprintf("app%d", i)}) }
	everything, team := policy.Selector{}, policy.Equal(map[string]string{"team": fmt.Sprint(n % 7)})
	add := func(pods policy.Selector, dir policy.Direction, rules ...policy.Rule) {
		p := policy.Policy{NamespacedName: policy.NamespacedName{Namespace: namespace, Name: fmt.Sprintf("policy%d", len(list))}, Pods: pods}
		p.Isolate[dir], p.Rules[dir] = true, rules
		list = append(list, p)
	}
	port := func(n uint16) []policy.Port { return []policy.Port{{Protocol: policy.TCP, First: n, Last: n}} }
	add(nil, policy.Ingress)
	add(nil, policy.Ingress, policy.Rule{Peers: []policy.Peer{{Pods: &everything}}})
	add(nil, policy.Egress, policy.Rule{Peers: []policy.Peer{{Namespaces: &everything}}},
		policy.Rule{Ports: []policy.Port{{Protocol: policy.UDP, First: 53, Last: 53}}})
	add(nil, policy.Ingress, policy.Rule{Peers: []policy.Peer{{Namespaces: &team}}, Ports: port(9090)})
	for i := range 6 {
		from := app(i + 1)
		add(app(i), policy.Ingress,
			policy.Rule{Peers: []policy.Peer{{Namespaces: &everything, Pods: &from}}, Ports: []policy.Port{{Protocol: policy.TCP, Name: "http"}}},
			policy.Rule{Peers: []policy.Peer{{Block: netip.PrefixFrom(netip.AddrFrom4([4]byte{192, 168, byte(n), 0}), 24)}}, Ports: port(443)})
	}
	return list
}

// Local returns the endpoints of a host with some pods of each namespace.
func (l Large) Local(each int) (list []policy.Endpoint) {
	for n := range l.Namespaces {
		for i := range each {
			p := l.Pod(n, i*7%l.Pods)
			list = append(list, policy.Endpoint{ID: p.String(), Pod: p.NamespacedName, Addrs: p.Addrs})
		}
	}
	return list
}

// ClusterPolicies returns n cluster policies of four rules each. A fifth of them select all pods.
// The others select a team, an application or a namespace, and every tenth is in the Baseline tier.
func (l Large) ClusterPolicies(n int) (list []policy.ClusterPolicy) {
	equal := func(key string, value any) *policy.Selector {
		return new(policy.Equal(map[string]string{key: fmt.Sprint(value)}))
	}
	for i := range n {
		team, app := equal("team", i%7), equal("app", fmt.Sprint("app", i/5%10))
		namespace := equal("kubernetes.io/metadata.name", l.Namespace(i%l.Namespaces))
		p := policy.ClusterPolicy{Name: fmt.Sprint("policy", i), Tier: policy.Admin, Priority: i}
		if i%10 == 9 {
			p.Tier = policy.Baseline
		}
		switch i % 5 {
		case 1:
			p.Namespaces = *team
		case 2:
			p.Pods = *app
		case 3, 4:
			p.Namespaces = *namespace
		}
		rule := func(k int, peer policy.Peer) policy.ClusterRule {
			first := uint16(10000 + 10*i) // each range overlaps the range of the next policy
			return policy.ClusterRule{
				Action: []policy.Action{policy.ActionAccept, policy.ActionDeny, policy.ActionPass}[(i+k)%3],
				Rule:   policy.Rule{Peers: []policy.Peer{peer}, Ports: []policy.Port{{Protocol: policy.TCP, First: first, Last: first + 15}}},
			}
		}
		network := netip.PrefixFrom(netip.AddrFrom4([4]byte{172, 16, byte(i), 0}), 24)
		p.Rules[policy.Ingress] = []policy.ClusterRule{rule(0, policy.Peer{Namespaces: &policy.Selector{}, Pods: app}), rule(1, policy.Peer{Namespaces: team})}
		p.Rules[policy.Egress] = []policy.ClusterRule{rule(0, policy.Peer{Namespaces: namespace}), rule(1, policy.Peer{Block: network})}
		list = append(list, p)
	}
	return list
}
