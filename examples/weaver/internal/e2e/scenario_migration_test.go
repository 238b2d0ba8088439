package e2e

import (
	"context"
	"io"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/tapguest"
)

// scenarioMigration moves a guest from host a to host b with QEMU's announcement, and silently back.
// The guest has open connections with a client on each host. Denied clients keep trying.
func scenarioMigration(t *testing.T, c *pathCluster) {
	labtest.RequireTAP(t)
	var clients []*tenant
	for _, h := range []*pathHost{c.a, c.b, c.hub} {
		h.says("network", "create", "fleet")
		clients = append(clients, h.tenant("caller-"+h.nickname, api.AttachRequest{Network: "fleet", Names: []string{"caller"}}))
	}
	request := api.AttachRequest{ID: "migrant", TAP: true, Movable: true, Network: "fleet", Names: []string{"migrant"}, Resolver: true}
	vm := bootMigrant(t, c.a, request)
	c.awaitFastestPath(clients[0], clients[1]) // the rules for the shared gateway must not disable the shortcut
	thereAndBack := func(connect, check func()) {
		vm.migrate(c.a, c.b, true, connect)
		check()
		vm.migrate(c.b, c.a, false, connect)
		check()
		vm.hangUp()
	}
	inbound := func() {
		for _, client := range clients {
			vm.connect(client, vm.tenant)
		}
	}
	bothWays := func() {
		inbound()
		for _, client := range clients {
			vm.connect(vm.tenant, client)
		}
	}

	t.Log("without lists")
	group := net.UDPAddrFromAddrPort(netip.MustParseAddrPort("239.1.2.4:5000"))
	sender, receiver := joinMulticast(t, clients[2].Namespace, "udp4", group), joinMulticast(t, vm.Namespace, "udp4", group)
	thereAndBack(bothWays, func() {
		payload := []byte(time.Now().String())
		waitFor(t, func() bool {
			_, err := sender.WriteTo(payload, group)
			return err == nil && receives(receiver, payload)
		})
	})

	t.Log("with a list that refuses all of the guest's connections")
	request.AllowTo = "none,@refuse"
	c.a.attach(request)
	thereAndBack(inbound, func() {})

	t.Log("with lists at both ends")
	siege := newSiege(t)
	siege.add("udp", c.a.tenant("denied-a", api.AttachRequest{Network: "fleet"}), vm.tenant, 0)
	siege.add("udp", c.b.tenant("denied-b", api.AttachRequest{Network: "fleet"}), vm.tenant, 1)
	siege.awaitOpen()
	request.AllowFrom, request.AllowTo = "caller", "caller"
	c.a.attach(request)
	siege.close()
	for i, h := range []*pathHost{c.a, c.b, c.hub} {
		h.attach(api.AttachRequest{ID: clients[i].att.ID, NetNS: clients[i].Path(), Network: "fleet", AllowFrom: "migrant", AllowTo: "migrant"})
	}
	thereAndBack(bothWays, siege.requireHeld)

	c.a.says("detach", vm.att.ID)
	c.a.says("network", "hide", "fleet")
	c.b.says("network", "hide", "fleet")
}

// A migrant is a movable guest.
type migrant struct {
	*tenant
	t          *testing.T
	hypervisor *tapguest.Guest
	open       [][2]net.Conn // the first end of each connection sends first after a move
}

func bootMigrant(t *testing.T, h *pathHost, r api.AttachRequest) *migrant {
	vm := plugMigrant(t, h, r)
	vm.awaitResolver()
	return vm
}

// plugMigrant attaches a guest, and gives it its addresses.
func plugMigrant(t *testing.T, h *pathHost, r api.AttachRequest) *migrant {
	vm := &migrant{t: t, tenant: &tenant{Namespace: h.host.container(r.ID), att: h.attach(r)}}
	mac, err := net.ParseMAC(vm.att.MAC)
	require.NoError(t, err)
	vm.hypervisor, err = tapguest.New(vm.Namespace, "ethwe", mac)
	require.NoError(t, err)
	t.Cleanup(func() { _ = vm.hypervisor.Close() })
	t.Cleanup(vm.hangUp)
	tap, err := tapguest.Open(h.Namespace, vm.att.Port)
	require.NoError(t, err)
	vm.hypervisor.Plug(tap)
	require.NoError(t, vm.hypervisor.Configure(vm.att.MTU, vm.att.Addresses...))
	return vm
}

// migrate moves the guest, and checks its connections and its resolver. It calls connect before and
// after the target has fetched the open connections for the first time.
func (vm *migrant) migrate(from, to *pathHost, announced bool, connect func()) {
	connect()
	incoming := to.attach(api.AttachRequest{ID: vm.att.ID, TAP: true, Incoming: true})
	tap, err := tapguest.Open(to.Namespace, incoming.Port)
	require.NoError(vm.t, err)
	connect()
	vm.hypervisor.Plug(tap)
	departed := func() bool { return !slices.Contains(from.devices(), vm.att.Port) }
	if announced {
		require.NoError(vm.t, vm.hypervisor.SendRARP())
	} else {
		waitFor(vm.t, departed) // the connections would make the guest speak
	}
	vm.exchange()
	waitFor(vm.t, departed)
	vm.awaitResolver()
}

func (vm *migrant) awaitResolver() {
	resolver := netip.AddrPortFrom(vm.att.Resolver, 53).String()
	waitFor(vm.t, func() bool {
		m := askDNS(vm.t.Context(), vm.Namespace, resolver, "migrant.fleet.weave.local.", dns.TypeA)
		return m != nil && len(m.Answer) == 1
	})
}

// connect opens a connection for each IP version and for each end that can send first.
func (vm *migrant) connect(from, to *tenant) {
	ctx, cancel := context.WithTimeout(vm.t.Context(), waitAtMost)
	defer cancel()
	for i := range 4 {
		listener, err := to.Listen("tcp", netip.AddrPortFrom(to.addr(i/2), 0).String())
		require.NoError(vm.t, err)
		defer listener.Close()
		var ends [2]net.Conn
		ends[i%2], err = from.DialContext(ctx, "tcp", listener.Addr().String())
		require.NoError(vm.t, err)
		ends[1-i%2], err = listener.Accept()
		require.NoError(vm.t, err)
		vm.open = append(vm.open, ends)
	}
}

// exchange sends data through all connections, and then back.
func (vm *migrant) exchange() {
	payload := markedPayload(distinctSize)
	for sender := range 2 {
		for _, ends := range vm.open {
			_, err := ends[sender].Write(payload)
			require.NoError(vm.t, err)
		}
		for _, ends := range vm.open {
			receiver := ends[1-sender]
			// Keep-alive probes from the receiver would repair a connection that the sender cannot use.
			require.NoError(vm.t, receiver.(*net.TCPConn).SetKeepAlive(false))
			require.NoError(vm.t, receiver.SetReadDeadline(time.Now().Add(waitAtMost)))
			_, err := io.ReadFull(receiver, payload)
			require.NoError(vm.t, err)
		}
	}
}

func (vm *migrant) hangUp() {
	for _, ends := range vm.open {
		_ = ends[0].Close()
		_ = ends[1].Close()
	}
	vm.open = nil
}
