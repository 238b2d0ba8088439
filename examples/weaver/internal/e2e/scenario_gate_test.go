package e2e

import (
	"cmp"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/kernel/tchook"
)

// A protection is something that decides whether a workload's packet may pass.
type protection string

const (
	byIsolation  protection = "Isolated networks"
	bySpoofGuard protection = "Spoof guard"
	byRAGuard    protection = "Router advertisement guard"
	byLists      protection = "Access rules"
	byPolicies   protection = "Network policies"
)

var protections = []protection{byIsolation, bySpoofGuard, byRAGuard, byLists, byPolicies}

// A damage is an event on a host that its protections must survive.
type damage string

const (
	undamaged        damage = "None"
	stopped          damage = "The daemon stops"
	stoppedAndSysctl damage = "`bridge-nf-call-iptables=0` while it is stopped"
	stoppedAndFlush  damage = "A flush while the daemon is stopped"
	startedAgain     damage = "The daemon starts after that flush"
	rolledBack       damage = "A rollback to the last release"
	upgraded         damage = "An upgrade from the last release"
)

// An effect is what a protection does after a damage.
type effect string

const (
	holds   effect = "Only allowed packets pass"
	cutsOff effect = "Allowed packets are dropped too"
	opens   effect = "Denied packets pass"

	cutsOffWithTCX effect = "Allowed packets are dropped too; before Linux 6.6, denied packets pass instead"
)

// onThisKernel resolves the effects that depend on the kernel.
func (e effect) onThisKernel() effect {
	switch {
	case e != cutsOffWithTCX:
		return e
	case tchook.HasTCX():
		return cutsOff
	}
	return opens
}

// gateMatrix records the effect of each damage, in the order of protections. It is the source of the manual's table.
var gateMatrix = []struct {
	damage  damage
	effects []effect
}{
	{undamaged, []effect{holds, holds, holds, holds, holds}},
	{stopped, []effect{holds, holds, holds, holds, holds}},
	{stoppedAndSysctl, []effect{holds, holds, holds, holds, holds}},
	{stoppedAndFlush, []effect{holds, holds, holds, cutsOff, cutsOffWithTCX}},
	{startedAgain, []effect{holds, holds, holds, holds, holds}},
	{rolledBack, []effect{holds, holds, holds, holds, holds}},
	{upgraded, []effect{holds, holds, holds, holds, holds}},
}

func recordedEffects(d damage) map[protection]effect {
	effects := map[protection]effect{}
	for _, row := range gateMatrix {
		if row.damage != d {
			continue
		}
		for i, p := range protections {
			effects[p] = row.effects[i].onThisKernel()
		}
	}
	return effects
}

// TestManualHasGateMatrix checks the manual's table of exceptions. The manual says that every
// protection holds, so the table must have exactly the cells of gateMatrix with another effect.
func TestManualHasGateMatrix(t *testing.T) {
	var table strings.Builder
	table.WriteString("| Event | Protection | Effect |\n| --- | --- | --- |\n")
	for _, row := range gateMatrix {
		for i, p := range protections {
			if e := row.effects[i]; e != holds {
				fmt.Fprintf(&table, "| %s | %s | %s |\n", row.damage, p, e)
			}
		}
	}
	table.WriteString("\n") // no further row may follow

	page, err := os.ReadFile("../../../../docs/reference/protections.md")
	require.NoError(t, err)
	if !strings.Contains(string(page), table.String()) {
		t.Errorf("docs/reference/protections.md must contain this table:\n%s", &table)
	}
}

// gatePolicies lets the pod db accept only the pod web, and lets web call only db.
const gatePolicies = policyState + `---
{kind: NetworkPolicy, metadata: {name: web, namespace: shop}, spec: {podSelector: {matchLabels: {app: web}}, policyTypes: [Egress], egress: [{to: [{podSelector: {matchLabels: {app: db}}}]}]}}
`

// scenarioGate gives the workloads of one host every protection, damages that host, and compares the effects with gateMatrix.
func scenarioGate(t *testing.T, c *pathCluster) {
	released := releasedWeaver(t)
	h := c.newPublicHost("gate")
	c.launch(h, "--spoof-guard", "--network-policies", h.writeFile("policies.yaml", gatePolicies))
	current := cmp.Or(h.program, weaverPath(t))
	c.a.says("network", "create", "bank")
	waitFor(t, func() bool { return h.report().Networks != nil })

	remote := c.a.tenant("gate-remote", api.AttachRequest{})
	plain := h.tenant("gate-plain", api.AttachRequest{})
	bystander := h.tenant("gate-bystander", api.AttachRequest{})
	router := h.tenant("gate-router", api.AttachRequest{Router: true})
	teller := h.tenant("gate-teller", api.AttachRequest{Network: "bank"})
	safe := h.tenant("gate-safe", api.AttachRequest{Network: "bank"})
	job := h.tenant("gate-job", api.AttachRequest{Names: []string{"job"}, AllowTo: "queue"})
	queue := h.tenant("gate-queue", api.AttachRequest{Names: []string{"queue"}, AllowFrom: "job"})
	web := h.tenant("gate-web", api.AttachRequest{Pod: &api.Pod{Namespace: "shop", Name: "web"}})
	db := h.tenant("gate-db", api.AttachRequest{Pod: &api.Pod{Namespace: "shop", Name: "db"}})
	c.awaitDataPath(c.echoBetween(c.a, c.b), distinctSize)
	c.awaitHops(newUDPEcho(t, remote.Namespace, plain.Namespace, plain.addr(0)), markedPayload(distinctSize), c.path.wire, c.a, h)

	// Each kind of denied frame has an allowed twin, which proves that a leak would be noticed.
	s := newSentry(t)
	for family := range 2 {
		s.allow(byIsolation, datagram(teller, safe, family))
		s.deny(byIsolation, datagram(plain, safe, family), datagram(remote, safe, family), datagram(teller, plain, family))

		forged := []netip.Addr{netip.MustParseAddr("10.47.255.1"), netip.MustParseAddr("fd00:bad::1")}[family]
		s.allow(bySpoofGuard, datagram(plain, bystander, family), datagram(router, bystander, family).withSource(forged))
		s.deny(bySpoofGuard, datagram(plain, bystander, family).withSource(forged), datagram(plain, remote, family).withSource(forged))

		s.allow(byLists, datagram(job, queue, family))
		s.deny(byLists, datagram(plain, queue, family), datagram(remote, queue, family), datagram(job, plain, family), datagram(job, remote, family))

		s.allow(byPolicies, datagram(web, db, family))
		s.deny(byPolicies, datagram(plain, db, family), datagram(remote, db, family), datagram(web, plain, family), datagram(web, remote, family))
	}
	s.allow(byRAGuard, advertisement(router, bystander))
	s.deny(byRAGuard, advertisement(plain, bystander))

	// A changed list proves that the running daemon has replaced the rules of its predecessor, and can edit them.
	changeList := func(to string) {
		h.attach(api.AttachRequest{ID: job.att.ID, NetNS: job.Path(), Addresses: job.att.Addresses, Names: []string{"job"}, AllowTo: to})
	}
	stop := func() {
		end(t, h.daemon, syscall.SIGTERM)
		h.daemon = nil
	}

	s.observe(undamaged)
	stop()
	s.observe(stopped)
	for _, name := range []string{"bridge-nf-call-iptables", "bridge-nf-call-ip6tables"} {
		require.NoError(t, h.Do(func() error { return os.WriteFile("/proc/sys/net/bridge/"+name, []byte("0"), 0) }))
	}
	s.observe(stoppedAndSysctl)

	h.run(released)
	changeList("queue,192.0.2.1")
	s.observe(rolledBack)
	h.run(current)
	changeList("queue,192.0.2.2")
	s.observe(upgraded)

	stop()
	nfttest.Run(t, h.Namespace, "flush ruleset")
	s.observe(stoppedAndFlush)
	h.run(current)
	changeList("queue")
	s.observe(startedAgain)

	s.requireMatrix()
}
