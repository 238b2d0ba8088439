package e2e

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// A hostedGuest is a movable guest on host a. It has a server on port 80, and so do both hosts.
type hostedGuest struct {
	*migrant
	*pathCluster
	t *testing.T
}

func newHostedGuest(t *testing.T) *hostedGuest {
	c := newPathCluster(t, dataPath{mode: "bridged_vxlan", wire: wireVXLAN})
	for _, h := range []*pathHost{c.a, c.b} {
		h.says("network", "create", "fleet")
		h.says("network", "expose", "fleet")
		serveSite(t, h.Namespace, h.nickname, "")
	}

	vm := bootMigrant(t, c.a, api.AttachRequest{ID: "migrant", TAP: true, Movable: true, Network: "fleet", Names: []string{"migrant"}, Resolver: true})
	serveSite(t, vm.Namespace, "migrant", "")
	return &hostedGuest{migrant: vm, pathCluster: c, t: t}
}

// requireCalls checks whether a host and the guest can call each other, with both IP versions.
func (g *hostedGuest) requireCalls(h *pathHost, allowed bool) {
	g.t.Helper()
	for family := range 2 {
		guest := g.tenant.addr(family)
		host := sourceFor(g.t, h.Namespace, guest)
		if allowed {
			awaitCall(g.t, h.Namespace, guest.String(), "migrant "+host.String())
			awaitCall(g.t, g.tenant, host.String(), h.nickname+" "+guest.String())
		} else {
			require.Equal(g.t, "timeout", callSite(h.Namespace, guest.String()), "from host %s", h.nickname)
			require.Equal(g.t, "timeout", callSite(g.tenant, host.String()), "to host %s", h.nickname)
		}
	}
}

// sourceFor returns the address from which a namespace calls a destination.
func sourceFor(t *testing.T, ns *lab.Namespace, to netip.Addr) netip.Addr {
	conn, err := ns.DialContext(t.Context(), "udp", netip.AddrPortFrom(to, 80).String())
	require.NoError(t, err)
	defer conn.Close()
	return netip.MustParseAddrPort(conn.LocalAddr().String()).Addr()
}

func TestHostRuleFollowsGuest(t *testing.T) {
	labtest.Heavy(t)
	if !labtest.RequireKernel(t, lab.BridgeNetfilter, lab.EBPF) {
		return
	}
	t.Parallel()
	g := newHostedGuest(t)
	a, b := g.a, g.b

	g.requireCalls(b, true)

	a.says("attach", "--tap", "--allow-from", "@host:80", "--allow-to", "@host:80", "migrant")
	g.requireCalls(a, true)
	g.requireCalls(b, false)

	g.migrate(a, b, true, func() {})
	g.requireCalls(b, true)
	g.requireCalls(a, false)

	// Host a masquerades this machine, so a workload cannot tell the machine from the host.
	a.says("route", "unrestrict")
	site := g.addSite(a, "branch", "192.168.7.1/24", printer)
	web := a.backend("web", api.AttachRequest{})
	routeVia(t, site.machine, web.att.Addresses[0].Masked().String(), "192.168.7.1")
	server := web.addr(0).String()
	fromHost := "web " + sourceFor(t, a.Namespace, web.addr(0)).String()
	awaitCall(t, site.machine, server, fromHost)

	a.says("attach", "--id", "web", "--allow-from", "@host:80", web.Path())
	awaitCall(t, a.Namespace, server, fromHost)
	require.Equal(t, "timeout", callSite(site.machine, server))
}

// TestHostRuleInRollback checks that the last release enforces the rule @host of a running guest, and
// preserves it in the state file and in the cluster's record.
func TestHostRuleInRollback(t *testing.T) {
	released := releasedWeaver(t)
	if !labtest.RequireKernel(t, lab.BridgeNetfilter, lab.EBPF) {
		return
	}
	t.Parallel()
	g := newHostedGuest(t)
	a, b := g.a, g.b

	caller := g.hub.tenant("caller", api.AttachRequest{Network: "fleet", Names: []string{"caller"}})
	const lists = " allow-from=@host:80,caller allow-to=@host:80,caller,@internet:443\n"
	a.says("attach", "--tap", "--allow-from", "@host:80,caller", "--allow-to", "@host:80,caller,@internet:443", "migrant")
	g.requireCalls(a, true)
	connect := func() {
		g.connect(caller, g.tenant)
		g.connect(g.tenant, caller)
	}
	connect()

	a.run(released)
	require.Contains(t, a.ps("migrant"), lists)
	a.says("attach", "--tap", "--name", "migrant", "--name", "renamed", "migrant") // it rewrites both records
	g.exchange()
	g.requireCalls(a, true)
	g.requireCalls(b, false)

	g.migrate(a, b, true, connect)
	require.Contains(t, b.ps("migrant"), lists)
	g.requireCalls(b, true)

	// The last release must also read a list that host b has written into the record.
	b.says("attach", "--tap", "--allow-from", "@host:79-80,caller", "migrant")
	g.migrate(b, a, true, connect)
	require.Contains(t, a.ps("migrant"), strings.Replace(lists, ":80", ":79-80", 1))

	a.run(weaverPath(t))
	require.Contains(t, a.ps("migrant"), strings.Replace(lists, ":80", ":79-80", 1))
	g.exchange()
	g.requireCalls(a, true)
}
