package e2e

import (
	"context"
	"flag"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/rig/steady"
)

var allRestarts = flag.Bool("all-restarts", false, "makes the scenario restart run all its rounds in a guest too, where each takes many seconds")

const echoPort = 7

var printerEcho = netip.AddrPortFrom(netip.MustParseAddr(printer), echoPort)

// scenarioRestart restarts the daemons in turn and all at once, while a client on host a keeps using a
// server on host b, a service, a route via host b, and DNS.
//
//	partner --- a: client, neighbour === server :b --- printer
//	                                 === hub ---------/
//
// A daemon that gets no CPU for half a second looks like a failed path, and frames wait for a daemon for only
// five seconds. The scenario therefore counts frames only where no such timer decides their fate. The
// simulations cover the rest: see TestRestartLosesNoFrame in failovertest and TestRestartKeepsItsGateway in nodetest.
func scenarioRestart(t *testing.T, c *pathCluster) {
	machine := c.addOffice(c.hub, c.b)
	c.b.says("route", "add", officeLAN)
	traffic := startSteadyTraffic(t, c, machine)
	stopped := [][]*pathHost{{c.a}, {c.b}, {c.hub}, {c.a, c.b, c.hub}}
	killed := stopped
	if lab.InGuest() && !*allRestarts {
		stopped = [][]*pathHost{{c.b}, {c.a, c.b, c.hub}}
		killed = [][]*pathHost{{c.a}}
	}

	// Every connection must survive, and every lookup must be answered. The pings must resume.
	for _, hosts := range stopped {
		took := c.restart(syscall.SIGTERM, hosts...)
		report := takeReport(t, traffic, 10*time.Second)
		t.Logf("restart of %s in %v:\n%v", nicknames(hosts), took, report)
		for _, result := range report {
			require.Zero(t, result.Failed, result)
			require.True(t, result.Kind == steady.Ping || result.Flawless(), result)
		}
	}

	// A daemon that is killed loses the frames and queries that it has read.
	for _, hosts := range killed {
		took := c.restart(syscall.SIGKILL, hosts...)
		report := takeReport(t, traffic, 0)
		t.Logf("kill of %s, back in %v:\n%v", nicknames(hosts), took, report)
		for _, result := range report {
			assert.Zero(t, result.Denied, result)
			assert.False(t, result.Kind == steady.Connection && result.Failed > 0, result)
		}
	}
	traffic.Close()

	requireDeliveryAfterRestart(t, c.a, c.b)

	c.hub.says("route", "add", officeLAN)
	c.a.awaitOutput("standby", "route", "list")
	c.requireForwardingWithoutDaemons(machine)

	for _, gateway := range []*pathHost{c.hub, c.b} {
		gateway.says("route", "remove", officeLAN)
		gateway.says("hide")
	}
	c.a.writeFile(resolvConfName, "")
}

// stopDaemons ends daemons at the same time.
func (c *pathCluster) stopDaemons(signal syscall.Signal, hosts ...*pathHost) {
	c.t.Helper()
	for _, h := range hosts {
		require.NoError(c.t, h.daemon.Process.Signal(signal))
	}
	for _, h := range hosts {
		<-h.ended
	}
}

// restart ends daemons at the same time and starts them again. It returns the time until the cluster was complete.
func (c *pathCluster) restart(signal syscall.Signal, hosts ...*pathHost) time.Duration {
	c.t.Helper()
	began := time.Now()
	c.stopDaemons(signal, hosts...)
	for _, h := range hosts {
		h.startDaemon()
	}
	c.awaitKernelForwarding()
	return time.Since(began)
}

// requireDeliveryAfterRestart sends one datagram from the container of a host whose daemon has stopped.
// Nothing repeats the datagram, so it arrives only if the kernel forwards it or keeps it for the next daemon.
func requireDeliveryAfterRestart(t *testing.T, from, to *pathHost) {
	t.Helper()
	echo, payload := newUDPEcho(t, from.container, to.container, to.addr.Addr()), markedPayload(distinctSize)
	waitFor(t, func() bool { return echo.roundTrip(payload) })

	end(t, from.daemon, syscall.SIGTERM)
	waiting := markedPayload(100)
	_, err := echo.client.Write(waiting)
	require.NoError(t, err)

	from.startDaemon()
	waitFor(t, func() bool { return receives(echo.client, waiting) })
	require.False(t, receives(echo.client, waiting), "the datagram was duplicated")
}

func nicknames(hosts []*pathHost) (names []string) {
	for _, h := range hosts {
		names = append(names, h.nickname)
	}
	return names
}

func takeReport(t *testing.T, traffic *steady.Traffic, grace time.Duration) steady.Report {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitAtMost)
	defer cancel()
	report, err := traffic.Take(ctx, grace)
	require.NoError(t, err, report)
	return report
}

// newSteadyTraffic returns traffic without flows, which ends with the test.
func newSteadyTraffic(t *testing.T) *steady.Traffic {
	slowdown := 1
	if lab.InGuest() {
		slowdown = 5 // faster traffic would starve the daemons of the guest's only CPU
	}

	traffic := steady.New(slowdown)
	t.Cleanup(traffic.Close)
	return traffic
}

// startSteadyTraffic returns when all flows work.
func startSteadyTraffic(t *testing.T, c *pathCluster, machine *lab.Namespace) *steady.Traffic {
	c.addSite(c.a, "isp", "203.0.113.1/24", partner)
	c.a.writeFile(resolvConfName, "nameserver "+partner)
	client := c.a.tenant("steady-client", api.AttachRequest{Names: []string{"client"}, Resolver: true})
	neighbour := c.a.tenant("steady-neighbour", api.AttachRequest{Names: []string{"neighbour"}})
	server := c.b.tenant("steady-server", api.AttachRequest{Names: []string{"server"}, Service: "echo"})
	guarded := c.b.tenant("steady-guarded", api.AttachRequest{AllowFrom: "client"})
	service := c.a.service("echo.weave.local", 1)[0].Addrs[0]

	traffic := newSteadyTraffic(t)
	for _, ns := range []*lab.Namespace{server.Namespace, guarded.Namespace, machine} {
		require.NoError(t, traffic.Serve(ns, echoPort))
	}
	require.NoError(t, traffic.Ping("to host b", client, server.addr(0), markedPayload(56)))
	require.NoError(t, traffic.Ping("to the hub", client, c.hub.addr.Addr(), markedPayload(56)))
	traffic.Connect("through a service", client, netip.AddrPortFrom(service, echoPort))
	traffic.Connect("through a route", client, printerEcho)
	traffic.Connect("past an access list", client, netip.AddrPortFrom(guarded.addr(0), echoPort))
	resolver := netip.AddrPortFrom(client.att.Resolver, 53)
	traffic.Lookup(client, resolver, "neighbour.weave.local", neighbour.addr(0))
	traffic.Lookup(client, resolver, "server.weave.local", server.addr(0))
	traffic.Lookup(client, resolver, "api.example.com", netip.MustParseAddr(partner))

	c.awaitKernelForwarding()
	takeReport(t, traffic, 0) // the flows have started before the cluster knew about them
	takeReport(t, traffic, 0)
	return traffic
}

// addOffice connects hosts to a LAN as its routers until the scenario ends, and returns the LAN's printer.
func (c *pathCluster) addOffice(gateways ...*pathHost) *lab.Namespace {
	t := c.t
	lan, err := c.internet.lab.Switch("office-lan")
	require.NoError(t, err)
	machine, err := c.internet.lab.Host("office-printer")
	require.NoError(t, err)
	_, err = lan.Join(machine, netip.MustParsePrefix(printer+"/24"))
	require.NoError(t, err)
	addr := netip.MustParsePrefix(officeLAN).Addr()
	for _, h := range gateways {
		addr = addr.Next()
		cable, err := lan.Join(h.Host, netip.PrefixFrom(addr, 24))
		require.NoError(t, err)
		setForwarding(t, h.Namespace, "1")
		t.Cleanup(func() {
			setForwarding(t, h.Namespace, "0")
			at(t, h, cable.Device(h.Host), netlink.LinkDel)
		})
	}
	return machine.Namespace
}
