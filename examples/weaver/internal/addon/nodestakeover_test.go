//go:build kubernetes

package addon_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// isolate is a policy that lets only web connect to the pods with a label.
const isolate = `---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: %[1]s},
  spec: {podSelector: {matchLabels: {app: %[1]s}}, ingress: [{from: [{podSelector: {matchLabels: {app: web}}}]}]}}`

// weaveNetRules stand in for the rules with which Weave Net's policy controller enforces that policy.
// The arguments are the addresses of the isolated pod and of web.
const weaveNetRules = `nft -f - << END
table ip filter {
	chain WEAVE-NPC {
		ct state established,related accept
		ip daddr != %s accept
		ip saddr %s accept
		drop
	}
	chain FORWARD {
		type filter hook forward priority 0
		oifname "weave" jump WEAVE-NPC
	}
}
END`

// TestNodesTakeOverHiddenPods replaces Weave Net under its own manifest, and then switches to our manifest.
// A first run of the add-on attaches the pods in Weave Net's place.
func TestNodesTakeOverHiddenPods(t *testing.T) {
	r := newRig(t)
	c := r.cluster()
	m := c.node("a", 1)
	r.await(m.start(withPassword, "EXPECT_NPC=0"))
	db, web := m.pod("db"), m.pod("web")
	job, old := m.pod("job"), m.pod("old")
	m.stop(syscall.SIGTERM)
	m.sh("HOSTNAME=a HOST_ROOT=" + m.path("host") + " DB_PREFIX=/var/lib/weave/weave-net " + m.weaver + " cluster downgrade; rm -r /var/lib/weave/weaver-*")

	c.apply(fmt.Sprintf(isolate, "db"))
	m.sh(fmt.Sprintf(weaveNetRules, db.addr, web.addr))
	web.reaches(db.addr)
	job.blocked(db.addr)

	// The flood ends at the first reply, so it finds even a short gap between the two sets of rules.
	ctx, cancel := context.WithCancel(t.Context())
	var flood sync.WaitGroup
	defer flood.Wait()
	defer cancel()
	flood.Go(func() {
		out, _ := job.Command(ctx, r.ping, "-q", "-c1", "-i0.002", "-w3600", db.addr.String()).CombinedOutput()
		if ctx.Err() == nil {
			t.Errorf("the isolated pod was open: %s", out)
		}
	})

	m.weaveNetManifest = true
	m.hidePods = true
	r.await(m.start(withPassword))
	require.NoError(t, m.probe("/status"))
	r.until("Weave Net's rules are gone", func() error {
		if rules := m.sh("nft list ruleset"); strings.Contains(rules, "WEAVE-NPC") {
			return fmt.Errorf("the rules are:\n%s", rules)
		}
		return nil
	})
	web.reaches(db.addr)
	require.Empty(t, m.report().Policies.Faults)

	// A later policy applies to a hidden pod too.
	c.apply(fmt.Sprintf(isolate, "job"))
	db.blocked(job.addr)
	web.reaches(job.addr)
	require.NoError(t, m.probe("/status"))

	// The runtime can remove a hidden pod.
	_, err := old.cni("DEL", "eth0", `"name": "weave"`)
	require.NoError(t, err)
	require.NotContains(t, r.sh(old.Namespace, "ip link"), "eth0")
	require.Empty(t, m.report().Policies.Faults)

	m.stop(syscall.SIGKILL)
	m.weaveNetManifest = false
	r.until("the killed add-on has closed its ports", func() error { return contains(fmt.Sprint(m.probe("/status")), "refused") })
	r.await(m.start(withPassword))
	web.reaches(db.addr)
	db.blocked(job.addr)
	require.Contains(t, fmt.Sprint(m.report().Attachments), "/run/netns/"+db.uid)
}

// TestNodesRefuseIsolatedPodWithIPVS creates only kube-proxy's interface, because the kernel may lack IPVS.
func TestNodesRefuseIsolatedPodWithIPVS(t *testing.T) {
	r := newRig(t)
	c := r.cluster()
	m := c.node("a", 1)
	m.sh("ip link add kube-ipvs0 type bridge")
	r.await(m.start(withPassword))
	db, web, job := m.pod("db"), m.pod("web"), m.pod("job")

	c.apply(fmt.Sprintf(isolate, "cache") + "\n" + fmt.Sprintf(isolate, "db"))
	job.blocked(db.addr)
	web.reaches(db.addr)
	require.NoError(t, m.ready(), "a policy must not make the node unready")

	cache := m.schedule("cache")
	_, err := cache.add("eth0", `"name": "weave"`)
	require.Regexp(t, "default/cache.*kube-proxy uses IPVS.*nftables.*EXPECT_NPC=0", err)

	// The opt-out also applies to a node that has just run Weave Net.
	m.stop(syscall.SIGTERM)
	m.sh(fmt.Sprintf(weaveNetRules, db.addr, web.addr))
	r.await(m.start(withPassword, "EXPECT_NPC=0"))
	_, err = cache.add("eth0", `"name": "weave"`)
	require.NoError(t, err)
	job.reaches(db.addr)
}
