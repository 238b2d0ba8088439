package policy_test

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/policy"
)

func TestSecondaryEndpoints(t *testing.T) {
	name := policy.NamespacedName{Namespace: "shop", Name: "db"}
	endpoint := func(id, cidr string, secondary bool) policy.Endpoint {
		p := netip.MustParsePrefix(cidr)
		return policy.Endpoint{
			ID: id, Pod: name, PodUID: "1", Secondary: secondary,
			Addrs: []netip.Addr{p.Addr()}, Subnets: []netip.Prefix{p.Masked()},
		}
	}
	pod := func(uid string, addrs ...string) policy.Pod {
		p := policy.Pod{NamespacedName: name, UID: uid}
		for _, addr := range addrs {
			p.Addrs = append(p.Addrs, netip.MustParseAddr(addr))
		}
		return p
	}
	net1 := endpoint("net1", "10.32.0.5/24", true)

	for what, test := range map[string]struct {
		pod     policy.Pod
		sibling []policy.Endpoint
		exempt  bool
	}{
		"another plugin provides the pod's address": {pod: pod("1", "10.244.0.2"), exempt: true},
		"beside another secondary interface": {
			pod: pod("1", "10.244.0.2"), sibling: []policy.Endpoint{endpoint("net2", "10.32.1.5/24", true)}, exempt: true,
		},
		"the status has no address yet":       {pod: pod("1")},
		"the status belongs to another pod":   {pod: pod("2", "10.244.0.2")},
		"a renamed primary interface":         {pod: pod("1", "fd00::1", "10.32.0.5")},
		"the status has the previous address": {pod: pod("1", "10.32.0.4")},
		"beside the primary interface":        {pod: pod("1", "10.244.0.2"), sibling: []policy.Endpoint{endpoint("eth0", "10.32.1.5/24", false)}},
		"beside a renamed primary interface":  {pod: pod("1", "10.32.1.5"), sibling: []policy.Endpoint{endpoint("own", "10.32.1.5/24", true)}},
	} {
		t.Run(what, func(t *testing.T) {
			c := policy.NewCompiler()
			c.SetPolicy(policy.Policy{NamespacedName: name, Isolate: [2]bool{true, true}})
			c.Attach(net1)
			require.NotEmpty(t, c.Update().AddedSubjects, "an unknown pod is isolated")

			c.SetPod(test.pod)
			for _, e := range test.sibling {
				c.Attach(e)
			}
			require.Equal(t, !test.exempt, c.State().Selected(net1.Addrs[0]))

			hasRules := false
			for _, s := range c.Rules().AddedSubjects {
				hasRules = hasRules || s.Addr == net1.Addrs[0]
			}
			require.Equal(t, !test.exempt, hasRules)
		})
	}
}
