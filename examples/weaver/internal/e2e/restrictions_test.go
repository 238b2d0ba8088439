package e2e

import (
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestExposedHostRoutesOnRequest follows an exposed host from the last release through each way to make it a router.
func TestExposedHostRoutesOnRequest(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	s := newTwoSites(t, "--mode=bridge")
	office := s.gateways[0]
	office.run(releasedWeaver(t))
	exposed := strings.Fields(office.says("expose"))
	s.cloud.says("network", "create", "shop")
	office.says("network", "create", "shop")
	inShop := strings.Fields(office.says("network", "expose", "shop"))

	// The containers of another host use the office's host as their router, and so does the machine on its LAN.
	web := s.cloud.tenant("web", api.AttachRequest{})
	till := s.cloud.tenant("till", api.AttachRequest{Network: "shop"})
	serveSite(t, web.Namespace, "web", "")
	for i, everywhere := range []string{"0.0.0.0/0", "::/0"} {
		routeVia(t, web.Namespace, everywhere, netip.MustParsePrefix(exposed[i]).Addr().String())
		routeVia(t, till.Namespace, everywhere, netip.MustParsePrefix(inShop[i]).Addr().String())
		routeVia(t, s.machine.Namespace, web.att.Addresses[i].Masked().String(), []string{"192.168.7.1", "fd07::1"}[i])
	}
	lan := map[string]string{printer: "office 192.168.7.1", printer6: "office fd07::1"}
	requireRouter := func() {
		t.Helper()
		for addr, greeting := range lan {
			awaitCall(t, web, addr, greeting)
			awaitCall(t, till, addr, greeting)
		}
		waitFor(t, func() bool { return strings.HasPrefix(callSite(s.machine, web.addr(0).String()), "web ") })
		waitFor(t, func() bool { return strings.HasPrefix(callSite(s.machine, web.addr(1).String()), "web ") })
	}
	requireNoRouter := func() {
		t.Helper()
		require.Contains(t, office.says("status"), "Forwarding: only for this host's containers")
		for addr := range lan {
			requireRefused(t, web, addr)
			requireRefused(t, till, addr)
		}
		require.Equal(t, "timeout", callSite(s.machine, web.addr(0).String()))
		require.Equal(t, "timeout", callSite(s.machine, web.addr(1).String()))
	}
	requireRouter()

	own := office.tenant("own", api.AttachRequest{DefaultRoute: true})
	awaitCall(t, own, printer, lan[printer])
	conn, err := own.dial("tcp", netip.MustParseAddr(printer))
	require.NoError(t, err)
	defer conn.Close()
	greeting(conn, waitAtMost)

	office.run(weaverPath(t))
	requireNoRouter()
	fmt.Fprintln(conn, "still open")
	echo, _ := greeting(conn, waitAtMost)
	require.Equal(t, "still", echo)
	awaitCall(t, office, web.addr(0).String(), "web "+netip.MustParsePrefix(exposed[0]).Addr().String())

	problems := func() string { out, _, _ := office.weaver("status", "problems"); return out }
	waitFor(t, func() bool { return strings.Contains(problems(), "routing-refused") })
	require.Contains(t, problems(), "`weaver route unrestrict`")
	waitFor(t, func() bool {
		return strings.Contains(problems(), "`weaver route add --no-masquerade --inbound SUBNET`")
	})
	_, explanation, _ := s.cloud.weaver("trace", "web", printer)
	require.Contains(t, explanation, "'weaver route unrestrict' there")

	// Turning masquerading off asks for a router too.
	office.says("expose", "--no-masquerade")
	awaitCall(t, s.machine, web.addr(0).String(), "web "+printer)
	office.says("expose")
	requireNoRouter()

	office.says("route", "unrestrict")
	office.run(weaverPath(t))
	requireRouter()
	require.Contains(t, office.says("status"), "Forwarding: for any machine")
	require.Contains(t, office.says("export"), "unrestricted: true")

	office.says("route", "restrict")
	requireNoRouter()
	require.NotContains(t, problems(), "routing-refused")

	// This is the request of "weave expose".
	_, err = office.client().WeaveNet(t.Context(), http.MethodPost, "/expose/"+exposed[0]+"?route=true")
	require.NoError(t, err)
	requireRouter()

	_, warning, _ := office.weaver("route", "unrestrict")
	require.Empty(t, warning)
	office.says("route", "add", officeLAN)
	_, warning, _ = office.weaver("route", "unrestrict")
	require.Contains(t, warning, "only after its last route is removed")
}
