//go:build kubernetes

package addon_test

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	core "k8s.io/api/core/v1"
)

// TestNodesWithTwoInternalIPs gives each Node the InternalIPs 172.16.0.k and 192.0.2.k, in that order unless the
// case says otherwise. The nodes have to connect at 192.0.2.k.
func TestNodesWithTwoInternalIPs(t *testing.T) {
	for name, tt := range map[string]struct{ reversed, bothWork bool }{
		"only the last works":  {},
		"both work":            {bothWork: true},
		"only the first works": {reversed: true},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			c := r.cluster()
			node := func(name string, k int) *machine {
				other := fmt.Sprint("172.16.0.", k)
				m := c.node(name, k, func(n *core.Node) {
					n.Status.Addresses = slices.Insert(n.Status.Addresses, 0, core.NodeAddress{Type: core.NodeInternalIP, Address: other})
					if tt.reversed {
						slices.Reverse(n.Status.Addresses)
					}
				})
				if tt.bothWork {
					m.sh("ip address add " + other + "/24 dev eth0")
				}
				return m
			}
			a, b := node("a", 1), node("b", 2)

			check := func() {
				t.Helper()
				for _, m := range []*machine{a, b} {
					m.awaitOutput("status connections", "established")
					router := m.report().Router
					require.Len(t, router.Connections, 1)
					require.True(t, r.prefix.Contains(router.Connections[0].Address.Addr()), router.Connections[0].Address)
					for _, target := range router.Targets {
						require.NotEqual(t, "waiting", target.State, target.Reason)
					}
				}
			}
			restart := func(m *machine, weaver string) {
				m.stop(syscall.SIGTERM)
				m.weaver = weaver
				r.await(m.start())
			}

			// The last release cannot form a cluster in which only the first address works.
			if !tt.reversed {
				a.weaver, b.weaver = r.released(), r.released()
			}
			r.await(a.start())
			r.requireOneNetwork(a, b.start())
			check()

			restart(a, r.weaver)
			restart(b, r.weaver)
			check()

			if !tt.reversed {
				restart(a, r.released())
				check()
			}
		})
	}
}

// TestNodesMostlyAbsent adds a node to a large cluster in which the add-on runs on only one other node.
func TestNodesMostlyAbsent(t *testing.T) {
	for name, ready := range map[string]core.ConditionStatus{
		"switched off":       core.ConditionUnknown,
		"without the add-on": core.ConditionFalse,
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			c := r.cluster()

			const absent = `---
{apiVersion: v1, kind: Node, metadata: {name: n%[1]d},
 status: {conditions: [{type: Ready, status: "%[2]s"}], addresses: [{type: InternalIP, address: 192.0.2.%[1]d}]}}
`
			var objects strings.Builder
			for k := 10; k < 110; k++ {
				fmt.Fprintf(&objects, absent, k, ready)
			}
			c.kubectl(objects.String(), "create", "--validate=false", "-f", "-")

			first := c.node("first", 1).start()
			r.await(first)
			late := c.node("n55-late", 2).start()
			r.requireOneNetwork(first, late)

			require.NotContains(t, late.log(), "cannot reach")
			require.Less(t, len(late.report().Router.Targets), 16)
		})
	}
}
