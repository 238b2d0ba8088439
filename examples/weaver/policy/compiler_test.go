package policy_test

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/policy"
	"github.com/overweave/overweave/examples/weaver/policy/policytest"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestCompiledVectors checks that the compiled rules of a host with all pods have the results of the vectors.
func TestCompiledVectors(t *testing.T) {
	vectors := policytest.Load(t)
	for _, c := range vectors.Cases {
		compiler, rules := policy.NewCompiler(), &policytest.Rules{}
		w := vectors.Play(c, compiler)
		for _, step := range c.Steps {
			w.Do(t, step)
			attached := map[string]bool{}
			for _, pair := range w.Pairs(step, 0) {
				if !attached[pair.From] {
					attached[pair.From] = true
					compiler.Attach(policy.Endpoint{ID: pair.From, Pod: policytest.Name(pair.From), Addrs: []netip.Addr{pair.Source}})
				}
			}
			require.NoError(t, rules.Apply(compiler.Update()), c.Name)
			for port := range vectors.Ports {
				for _, pair := range w.Pairs(step, port) {
					denied := rules.Denies(policy.Egress, pair.Connection) || rules.Denies(policy.Ingress, pair.Connection)
					require.Equal(t, pair.Allowed, !denied, "%s: %s to %s, %s", c.Name, pair.From, pair.To, vectors.Ports[port])
				}
			}
		}
	}
}

// TestCompilerFollowsDecide makes random changes, and compares the compiled rules with Decide after each of them.
func TestCompilerFollowsDecide(t *testing.T) {
	for seed := range labtest.Size[uint64](t, 10, 150) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			r := random{rand.New(rand.NewPCG(seed, 0))}
			compiler, rules := policy.NewCompiler(), &policytest.Rules{}
			decided := map[bool]int{}
			for range 60 {
				for range 1 + r.IntN(4) {
					r.change(compiler)
				}
				require.NoError(t, rules.Apply(compiler.Update()))
				if r.IntN(10) == 0 {
					require.True(t, new(acl.Update).Empty())
					u := compiler.Update()
					require.True(t, u.Empty(), "a second update has changes: %+v", u)
					rules = &policytest.Rules{}
					require.NoError(t, rules.Apply(compiler.Rules()), "all rules at once")
				}
				for range 60 {
					c := r.connection()
					d := policy.Decide(compiler.State(), c)
					if c.Source == thisNode {
						continue // it is not forwarded
					}
					if source, found := compiler.State().PodAt(c.Source); c.Destination == thisNode {
						if found && len(source.Node) > 0 && compiler.State().Local(c.Source) {
							require.Equal(t, d.Verdict == policy.Deny, rules.DeniesToNode(c), "%s: %s", c, d)
						}
						continue
					}
					// The host enforces all rules of its own pods, and the cluster rules of their peers.
					denied, local := false, [2]bool{policy.Ingress: compiler.State().Local(c.Destination), policy.Egress: compiler.State().Local(c.Source)}
					for dir, j := range d.Ends {
						denied = denied || j.Verdict == policy.Deny && (local[dir] || j.Tier != "" && local[1-dir])
					}
					require.Equal(t, denied, rules.Denies(policy.Egress, c) || rules.Denies(policy.Ingress, c), "%s: %s", c, d)
					decided[denied]++
				}
			}
			require.NotZero(t, decided[true])
			require.NotZero(t, decided[false])
		})
	}
}

// TestFormerSelectors checks that the compiler forgets the selectors of former rules: a program may add to the list of a selector all day.
func TestFormerSelectors(t *testing.T) {
	c := policy.NewCompiler()
	web, addrs := policy.NamespacedName{Namespace: "x", Name: "web"}, []netip.Addr{netip.MustParseAddr("10.0.0.1")}
	c.SetPod(policy.Pod{NamespacedName: web, Labels: map[string]string{"app": "web"}, Addrs: addrs})
	c.Attach(policy.Endpoint{ID: "e", Pod: web, Addrs: addrs})
	c.Rules()
	anew := 0
	for i := range 1100 {
		from := policy.Selector{{Key: "app", Operator: policy.In, Values: []string{"web", fmt.Sprint(i)}}}
		c.SetPolicy(policy.Policy{
			NamespacedName: web, Isolate: [2]bool{policy.Ingress: true},
			Rules: [2][]policy.Rule{policy.Ingress: {{Peers: []policy.Peer{{Pods: &from}}}}},
		})
		if c.Update().Reset {
			anew++
		}
	}
	require.Equal(t, 1, anew)
}

// TestOwnerOfAddress: after a restart, pods become known in any order, also those of a lost node whose addresses others have now.
func TestOwnerOfAddress(t *testing.T) {
	addrs := []netip.Addr{netip.MustParseAddr("10.0.0.1")}
	name := func(n string) policy.NamespacedName { return policy.NamespacedName{Namespace: "x", Name: n} }
	owner := func(s *policy.State) string {
		p, _ := s.PodAt(addrs[0])
		return p.Name
	}
	for _, order := range [][]string{{"here", "newer", "lost"}, {"newer", "lost", "here"}, {"lost", "here", "newer"}} {
		s := policy.NewState()
		s.Attach(policy.Endpoint{ID: "e", Pod: name("here"), Addrs: addrs})
		for _, n := range order {
			since := map[string]int64{"here": 1, "lost": 2, "newer": 3}[n]
			s.SetPod(policy.Pod{NamespacedName: name(n), Addrs: addrs, Since: time.Unix(since, 0)})
		}
		require.Equal(t, "here", owner(s), order)
		s.Detach("e")
		require.Equal(t, "newer", owner(s), order)
		s.Attach(policy.Endpoint{ID: "e", Pod: name("here"), Addrs: addrs})
		require.Equal(t, "here", owner(s), order)
	}
}

// TestSuccessorElsewhere: a pod was deleted by force, and still runs here. Its successor on another host has the same name.
func TestSuccessorElsewhere(t *testing.T) {
	s, db := policy.NewState(), policy.NamespacedName{Namespace: "x", Name: "db-0"}
	old, successor, web := netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("10.0.0.3")
	selector := policy.Equal(map[string]string{"app": "db"})
	s.SetPolicy(policy.Policy{
		NamespacedName: policy.NamespacedName{Namespace: "x", Name: "from-db"}, Isolate: [2]bool{policy.Ingress: true},
		Rules: [2][]policy.Rule{policy.Ingress: {{Peers: []policy.Peer{{Pods: &selector}}}}},
	})
	s.SetPod(policy.Pod{NamespacedName: policy.NamespacedName{Namespace: "x", Name: "web"}, Addrs: []netip.Addr{web}})
	s.Attach(policy.Endpoint{ID: "e", Pod: db, PodUID: "1", Addrs: []netip.Addr{old}})
	s.SetPod(policy.Pod{NamespacedName: db, UID: "2", Labels: map[string]string{"app": "db"}, Addrs: []netip.Addr{successor}})
	require.Equal(t, policy.Allow, policy.Decide(s, policy.Connection{Source: successor, Destination: web}).Verdict)
	require.Equal(t, policy.Deny, policy.Decide(s, policy.Connection{Source: old, Destination: web}).Verdict)
	s.Detach("e")
	_, found := s.PodAt(old)
	require.False(t, found)
}

// random makes changes in a small world, in which names, addresses and labels soon meet again.
type random struct{ *rand.Rand }

func pick[T any](r random, list ...T) T { return list[r.IntN(len(list))] }

func (r random) namespace() string { return pick(r, "x", "y", "z") }

func (r random) labels() map[string]string {
	labels := map[string]string{}
	for _, key := range []string{"app", "tier"} {
		if r.IntN(3) > 0 {
			labels[key] = pick(r, "a", "b", "c")
		}
	}
	return labels
}

func (r random) addr() netip.Addr {
	if r.IntN(4) == 0 {
		return netip.AddrFrom16([16]byte{0: 0xfd, 15: byte(r.IntN(8))})
	}
	return netip.AddrFrom4([4]byte{10, 0, 0, byte(r.IntN(16))})
}

func (r random) name() policy.NamespacedName {
	return policy.NamespacedName{Namespace: r.namespace(), Name: pick(r, "p1", "p2", "p3")}
}

func (r random) protocol() policy.Protocol { return pick(r, policy.TCP, policy.UDP) }

func (r random) change(c *policy.Compiler) {
	switch r.IntN(15) {
	case 12:
		list := c.State().ClusterPolicies()
		p := r.clusterPolicy()
		list = slices.DeleteFunc(list, func(old policy.ClusterPolicy) bool { return old.Name == p.Name })
		if r.IntN(5) > 0 {
			list = append(list, p)
		}
		c.SetClusterPolicies(list)
	case 13:
		c.SetNode(policy.Node{Name: pick(r, "n1", "n2"), Labels: r.labels(), Addrs: r.addrs()})
	case 14:
		c.DeleteNode(pick(r, "n1", "n2"))
	case 0:
		c.SetNamespace(r.namespace(), r.labels())
	case 1:
		c.DeleteNamespace(r.namespace())
	case 2:
		c.DeletePod(r.name())
	case 3:
		c.Detach(pick(r, "e1", "e2", "e3", "e4"))
	case 4, 5:
		e := policy.Endpoint{ID: pick(r, "e1", "e2", "e3", "e4"), Pod: r.name(), PodUID: pick(r, "", "1", "2"), Addrs: r.addrs(), Subnets: subnets}
		e.Secondary = r.IntN(2) == 0
		c.Attach(e)
	case 6:
		c.DeletePolicy(r.name())
	case 7, 8:
		c.SetPolicy(r.policy())
	default:
		addrs := r.addrs()
		if r.IntN(4) == 0 { // the pod of another network, whose secondary endpoints are exempt
			addrs = []netip.Addr{netip.AddrFrom4([4]byte{198, 51, 100, byte(r.IntN(4))})}
		}
		c.SetPod(policy.Pod{
			NamespacedName: r.name(), UID: pick(r, "", "1", "2"), Labels: r.labels(), Addrs: addrs,
			Ports: []policy.NamedPort{{Name: "web", Protocol: r.protocol(), Port: uint16(80 + r.IntN(3))}}, Since: time.Unix(r.Int64N(3), 0),
			Node: []netip.Addr{thisNode}, Terminating: r.IntN(5) == 0,
		})
	}
}

func (r random) addrs() (list []netip.Addr) {
	for range r.IntN(3) {
		if addr := r.addr(); len(list) == 0 || list[0] != addr {
			list = append(list, addr)
		}
	}
	return list
}

func (r random) selector() policy.Selector {
	switch r.IntN(4) {
	case 0:
		return nil
	case 1:
		return policy.Selector{{Key: "app", Operator: policy.NotIn, Values: []string{"a", "b"}}}
	case 2:
		return policy.Selector{{Key: "tier", Operator: pick(r, policy.Exists, policy.DoesNotExist)}}
	}
	return policy.Equal(map[string]string{"app": pick(r, "a", "b", "c")})
}

func (r random) policy() policy.Policy {
	p := policy.Policy{NamespacedName: r.name(), Pods: r.selector(), Isolate: [2]bool{r.IntN(3) > 0, r.IntN(3) > 0}}
	for dir := range p.Rules {
		for range r.IntN(3) {
			var rule policy.Rule
			for range r.IntN(3) {
				rule.Peers = append(rule.Peers, r.peer())
			}
			for range r.IntN(3) {
				rule.Ports = append(rule.Ports, r.port())
			}
			p.Rules[dir] = append(p.Rules[dir], rule)
		}
	}
	return p
}

var subnets = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/28"), netip.MustParsePrefix("fd00::/64")}

// thisNode is in the blocks that peer returns, and is no pod's address.
var thisNode = netip.MustParseAddr("10.0.0.16")

func (r random) clusterPolicy() policy.ClusterPolicy {
	p := policy.ClusterPolicy{
		Name: pick(r, "c1", "c2", "c3", "c4", "c5"), Tier: pick(r, policy.Admin, policy.Baseline), Priority: r.IntN(3),
		Namespaces: pick(r, nil, r.selector()), Pods: pick(r, nil, r.selector()),
	}
	for dir := range p.Rules {
		for range r.IntN(5) {
			rule := policy.ClusterRule{Action: pick(r, policy.ActionAccept, policy.ActionDeny, policy.ActionPass)}
			for range r.IntN(3) {
				rule.Peers = append(rule.Peers, r.peer())
			}
			for range r.IntN(3) {
				rule.Ports = append(rule.Ports, r.port())
			}
			if r.IntN(5) == 0 {
				rule.Nodes = []policy.Selector{r.selector()}
			}
			p.Rules[dir] = append(p.Rules[dir], rule)
		}
	}
	return p
}

func (r random) peer() (p policy.Peer) {
	if r.IntN(3) == 0 {
		p.Block = netip.PrefixFrom(r.addr(), 24+r.IntN(9))
		for range r.IntN(3) {
			p.Except = append(p.Except, netip.PrefixFrom(r.addr(), 28+r.IntN(5)))
		}
		return p
	}
	if r.IntN(2) == 0 {
		s := r.selector()
		p.Pods = &s
	}
	if r.IntN(2) == 0 {
		s := r.selector()
		p.Namespaces = &s
	}
	return p
}

func (r random) port() policy.Port {
	first := uint16(79 + r.IntN(5))
	return pick(r,
		policy.Port{}, policy.Port{Protocol: r.protocol()}, policy.Port{Protocol: r.protocol(), Name: "web"},
		policy.Port{Protocol: r.protocol(), First: first, Last: first}, policy.Port{Protocol: r.protocol(), First: first, Last: 82})
}

func (r random) connection() policy.Connection {
	return policy.Connection{Source: r.addr(), Destination: pick(r, r.addr(), r.addr(), r.addr(), thisNode), Protocol: r.protocol(), Port: uint16(79 + r.IntN(5))}
}

// TestStoredSelector: the state of the cluster is stored as JSON. An empty selector matches everything, and none nothing.
func TestStoredSelector(t *testing.T) {
	for _, s := range []*policy.Selector{nil, {}, {{Key: "app", Operator: policy.In, Values: []string{"web"}}}} {
		text, err := json.Marshal(struct{ S *policy.Selector }{s})
		require.NoError(t, err)
		var back struct{ S *policy.Selector }
		require.NoError(t, json.Unmarshal(text, &back))
		require.Equal(t, s, back.S)
	}
	text, err := json.Marshal(struct{ S *policy.Selector }{new(policy.Selector)})
	require.NoError(t, err)
	require.JSONEq(t, `{"S": []}`, string(text))
}
