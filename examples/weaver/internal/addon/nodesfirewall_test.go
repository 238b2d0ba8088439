//go:build kubernetes

package addon_test

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

// These are Weave Net's rules with and without its policy controller, from section 9.6 of
// docs/protocol/weavenet-overlay.md, below the policy that Docker sets.
const (
	weaveNetWithPolicies = `:WEAVE-NPC -
:WEAVE-NPC-EGRESS -
-A WEAVE-NPC -d 10.32.0.0/12 -j ACCEPT
-A FORWARD -i weave -j WEAVE-NPC-EGRESS
-A FORWARD -o weave -j WEAVE-NPC
-A FORWARD -o weave -m state --state NEW -j NFLOG --nflog-group 86
-A FORWARD -o weave -j DROP
`
	weaveNetWithoutPolicies = `:WEAVE-EXPOSE -
-A WEAVE-EXPOSE -d 10.32.0.0/12 -j ACCEPT
-A FORWARD -i weave -o weave -j ACCEPT
-A FORWARD -o weave -j WEAVE-EXPOSE
`
	weaveNetFilter = `*filter
:FORWARD DROP
:WEAVE-CANARY -
%s-A FORWARD -i weave ! -o weave -j ACCEPT
-A FORWARD -o weave -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
COMMIT
`
)

// iptables runs a script with the functions of [labtest.IptablesFunctions].
func (m *machine) iptables(script string) string {
	m.rig.t.Helper()
	return m.sh(labtest.IptablesFunctions(m.rig.t) + script)
}

// becomeWeaveNet stops the add-on, and adds Weave Net's rules to a variant of iptables.
func (m *machine) becomeWeaveNet(variant, rules string) {
	m.stop(syscall.SIGTERM)
	m.iptables(variant + " iptables-restore <<END\n" + fmt.Sprintf(weaveNetFilter, rules) + "END")
}

// awaitTakeover waits until the add-on has removed Weave Net's rules.
func (m *machine) awaitTakeover(variant string) {
	m.rig.until("Weave Net's rules are gone", func() error {
		if rules := m.iptables(variant + " iptables -S"); strings.Contains(rules, "WEAVE") {
			return errors.New(rules)
		}
		return nil
	})
}

// TestNodesMigrateWithForwardDropped replaces Weave Net on a node whose chain FORWARD drops by
// default, and reboots the node.
func TestNodesMigrateWithForwardDropped(t *testing.T) {
	for name, tt := range map[string]struct{ variant, npc, rules string }{
		"legacy":                  {"legacy", "1", weaveNetWithPolicies},
		"legacy without policies": {"legacy", "0", weaveNetWithoutPolicies},
		"nft":                     {"nft_based", "1", weaveNetWithPolicies},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			c := r.cluster()
			a := c.node("a", 1)
			start := func() { r.await(a.start("EXPECT_NPC=" + tt.npc)) }
			start()

			c.apply(onlyWebReachesDB)
			web, db, other := a.pod("web"), a.pod("db"), a.pod("other")
			check := func() {
				web.reaches(db.addr)
				web.reaches(r.address(254))
				other.reaches(web.addr)
				if tt.npc == "1" {
					other.blocked(db.addr)
				}
				require.NoError(t, a.ready())
			}

			a.becomeWeaveNet(tt.variant, tt.rules)
			a.iptables(tt.variant + " iptables -A FORWARD -d 10.0.0.0/8 -p tcp -m conntrack --ctstate NEW -j REJECT") // not between pods
			stream := labtest.NewStream(t, web.Namespace, db.Namespace, db.addr)
			a.weaveNetManifest = true
			start()
			a.awaitTakeover(tt.variant)
			check()
			stream.GoOn()
			require.NoError(t, a.probe("/status"))

			// Docker sets the policy only after the add-on has started.
			a.reboot()
			c.kubectl("", "delete", "pods", "--all")
			start()
			web, db, other = a.pod("web"), a.pod("db"), a.pod("other")
			a.iptables(tt.variant + " iptables -P FORWARD DROP")
			check()

			a.stop(syscall.SIGTERM)
			a.weaver = r.released()
			start()
			check()
		})
	}
}

// TestNodesStopRolloutWithoutEgress migrates a node whose pods reach other networks only thanks to Weave Net's rules.
func TestNodesStopRolloutWithoutEgress(t *testing.T) {
	for _, variant := range []string{"legacy", "nft_based"} {
		t.Run(variant, func(t *testing.T) {
			r := newRig(t)
			a := r.cluster().node("a", 1).start()
			r.await(a)
			web := a.pod("web")

			const denial = " FORWARD -s 10.0.0.0/8 -j DROP"
			a.becomeWeaveNet(variant, weaveNetWithPolicies)
			a.iptables(variant + " iptables -A" + denial)
			web.reaches(r.address(254))

			a.start()
			a.awaitTakeover(variant)
			r.until("the node is not ready", func() error {
				return contains(fmt.Sprint(a.ready()), "drops traffic from containers to other networks")
			})

			a.iptables(variant + " iptables -D" + denial)
			r.await(a)
			web.reaches(r.address(254))
		})
	}
}

// TestNodesStopRolloutWhenBlocked migrates a node with a denial that Weave Net's rules override and
// ours do not.
func TestNodesStopRolloutWhenBlocked(t *testing.T) {
	const denial = "legacy iptables -N DOCKER-USER; legacy iptables -A FORWARD -j DOCKER-USER; " +
		"legacy iptables -A DOCKER-USER -s 10.0.0.0/8 -p tcp -j REJECT"
	const reason = "the host's firewall blocks the pods: rule 1 of the iptables-legacy chain DOCKER-USER drops traffic between containers"

	r := newRig(t)
	a := r.cluster().node("a", 1).start()
	r.await(a)
	web, db := a.pod("web"), a.pod("db")
	refuses := func(path string) {
		r.until(path+" names the cause", func() error {
			err := a.probe(path)
			require.Error(t, err, "one successful probe would let the rollout continue")
			if !strings.Contains(err.Error(), reason) {
				return err
			}
			return nil
		})
	}

	a.becomeWeaveNet("legacy", weaveNetWithPolicies)
	a.iptables(denial)
	a.weaveNetManifest = true
	a.start()
	refuses("/status")
	a.awaitOutput("status problems", "the rules of Weave Net stay")
	web.reaches(db.addr)

	// In our manifest, /status is the liveness probe, and a restart would not help.
	a.stop(syscall.SIGTERM)
	a.weaveNetManifest = false
	a.start()
	a.awaitOutput("status problems", "chain DOCKER-USER drops")
	r.until("the node is not ready", func() error {
		if err := a.ready(); err == nil || !strings.Contains(err.Error(), reason) {
			return fmt.Errorf("readiness: %v", err)
		}
		return nil
	})
	require.NoError(t, a.probe("/status"))

	// The denial also covers other networks, for which the node prints a second remedy.
	for _, traffic := range []string{"between containers", "to other networks"} {
		var message string
		r.until("the node names the traffic "+traffic, func() error {
			message = fmt.Sprint(a.ready())
			return contains(message, traffic)
		})

		remedy := strings.Split(message, "`")[1]
		a.iptables(strings.ReplaceAll(remedy, "iptables-legacy", "legacy iptables"))
	}
	r.await(a)
	a.awaitTakeover("legacy")
	web.reaches(db.addr)

	// A node may keep its pods away from other networks on purpose. Restarting forces an inspection.
	a.stop(syscall.SIGTERM)
	a.iptables("legacy iptables -I FORWARD -i weave ! -o weave -j DROP")
	r.await(a.start())
	web.blocked(r.address(254))
	require.NoError(t, a.ready())
}
