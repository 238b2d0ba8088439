package policy_test

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/policytest"
)

var (
	clientPod = policy.Pod{NamespacedName: policytest.Name("blog/web"), Labels: map[string]string{"app": "web"}, Addrs: addrs("10.0.0.1")}
	serverPod = policy.Pod{
		NamespacedName: policytest.Name("shop/db"), Labels: map[string]string{"app": "db"}, Addrs: addrs("10.0.0.2"),
		Ports: []policy.NamedPort{{Name: "sql", Protocol: policy.TCP, Port: 5432}},
	}
	toServer = policy.Connection{Source: clientPod.Addrs[0], Destination: serverPod.Addrs[0], Protocol: policy.TCP, Port: 5432}
)

func addrs(text string) []netip.Addr { return []netip.Addr{netip.MustParseAddr(text)} }

// denyServer returns a policy that denies toServer in one direction.
func denyServer(tier policy.Tier, dir policy.Direction, port policy.Port) []policy.ClusterPolicy {
	subject, peer := policy.Equal(serverPod.Labels), policy.Equal(clientPod.Labels)
	if dir == policy.Egress {
		subject, peer = peer, subject
	}
	p := policy.ClusterPolicy{Name: "deny", Tier: tier, Pods: subject}
	p.Rules[dir] = []policy.ClusterRule{{Action: policy.ActionDeny, Rule: policy.Rule{
		Peers: []policy.Peer{{Namespaces: &policy.Selector{}, Pods: &peer}}, Ports: []policy.Port{port},
	}}}
	return []policy.ClusterPolicy{p}
}

// hostRules returns the rules of a host that has received some pod updates, and runs some pods.
func hostRules(t *testing.T, policies []policy.ClusterPolicy, updates []policy.Pod, local ...policy.Pod) (*policytest.Rules, *policy.State) {
	c, rules := policy.NewCompiler(), &policytest.Rules{}
	c.SetClusterPolicies(policies)
	c.SetNode(policy.Node{Name: "other", Addrs: addrs("10.0.0.10")})
	for _, p := range local {
		c.Attach(policy.Endpoint{ID: p.Name, Pod: p.NamespacedName, Addrs: p.Addrs, Subnets: subnets})
	}
	require.NoError(t, rules.Apply(c.Update()))
	for _, p := range updates {
		c.SetPod(p)
		require.NoError(t, rules.Apply(c.Update()))
	}
	return rules, c.State()
}

// TestNewPods starts a client and a server, while their hosts lag behind the API server by any number
// of updates. The addresses are unused, or they still belong to pods that are being deleted.
func TestNewPods(t *testing.T) {
	scheduled := func(p policy.Pod) policy.Pod { p.Addrs = nil; return p }
	leaving := func(p policy.Pod) policy.Pod {
		return policy.Pod{NamespacedName: policytest.Name("old/" + p.Name), Addrs: p.Addrs, Terminating: true}
	}
	gone := func(p policy.Pod) policy.Pod { return scheduled(leaving(p)) }
	a, b := clientPod, serverPod
	for _, updates := range [][]policy.Pod{
		{gone(a), gone(b), scheduled(a), scheduled(b), a, b},
		{gone(a), gone(b), scheduled(b), b, scheduled(a), a},
		{leaving(a), leaving(b), scheduled(a), scheduled(b), gone(a), a, gone(b), b},
		{leaving(a), leaving(b), scheduled(a), scheduled(b), gone(b), b, gone(a), a},
	} {
		for _, policies := range [][]policy.ClusterPolicy{
			denyServer(policy.Admin, policy.Ingress, policy.Port{Protocol: policy.TCP, First: 5432, Last: 5432}),
			denyServer(policy.Admin, policy.Egress, policy.Port{Protocol: policy.TCP, Name: "sql"}),
			denyServer(policy.Baseline, policy.Ingress, policy.Port{Protocol: policy.TCP, Name: "sql"}),
			denyServer(policy.Baseline, policy.Egress, policy.Port{Protocol: policy.TCP}),
		} {
			for i := 2; i <= len(updates); i++ {
				both, _ := hostRules(t, policies, updates[:i], a, b)
				require.True(t, both.Denies(policy.Egress, toServer) || both.Denies(policy.Ingress, toServer), "one host at update %d", i)
				for j := 2; j <= len(updates); j++ {
					source, _ := hostRules(t, policies, updates[:i], a)
					destination, _ := hostRules(t, policies, updates[:j], b)
					require.True(t, source.Denies(policy.Egress, toServer) || destination.Denies(policy.Ingress, toServer),
						"hosts at updates %d and %d of %v with %v", i, j, updates, policies)
				}
			}
		}
	}
}

// TestPendingPod checks that a pod waits for as little as possible until its address is reported.
func TestPendingPod(t *testing.T) {
	policies := denyServer(policy.Admin, policy.Ingress, policy.Port{Protocol: policy.TCP, First: 5432, Last: 5432})
	pending, cache := clientPod, policy.Pod{NamespacedName: policytest.Name("shop/cache"), Addrs: addrs("10.0.0.3")}
	pending.Addrs = nil
	to := func(addr string, port uint16) policy.Connection {
		return policy.Connection{Source: toServer.Source, Destination: netip.MustParseAddr(addr), Protocol: policy.TCP, Port: port}
	}
	station := to("10.0.0.9", 5432)
	rules, s := hostRules(t, policies, []policy.Pod{cache, pending}, clientPod)
	require.True(t, rules.Denies(policy.Egress, station))
	require.Equal(t, "denied: the API server has not reported the address of blog/web yet, "+
		"and its peer may be a new pod to which rule 1 of policy Admin/deny applies (ingress)", fmt.Sprint(policy.Decide(s, station)))
	for what, c := range map[string]policy.Connection{
		"a known pod": to("10.0.0.3", 5432), "a node": to("10.0.0.10", 5432), "the Internet": to("192.0.2.1", 5432), "another port": to("10.0.0.9", 80),
	} {
		require.False(t, rules.Denies(policy.Egress, c), what)
	}
	rules, _ = hostRules(t, policies, []policy.Pod{pending, clientPod}, clientPod)
	require.False(t, rules.Denies(policy.Egress, station), "the address was reported")

	c := policy.NewCompiler()
	c.SetClusterPolicies(policies)
	c.SetPod(policy.Pod{NamespacedName: cache.NamespacedName})
	c.Attach(policy.Endpoint{ID: "1", Pod: cache.NamespacedName, Addrs: cache.Addrs, Subnets: subnets})
	require.Empty(t, c.Rules().AddedSubjects, "no Deny rule concerns this pod")
}
