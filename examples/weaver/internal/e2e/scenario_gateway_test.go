package e2e

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/tapguest"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// scenarioGateway restores a snapshot twice on another host, in the default network and in a named
// network, without and with access lists. The snapshot's neighbour entries never change.
func scenarioGateway(t *testing.T, c *pathCluster) {
	labtest.RequireTAP(t)
	c.awaitRoute(c.a, c.b)
	c.a.says("network", "create", "fleet")
	c.b.says("network", "create", "fleet")
	c.b.says("expose")

	for _, network := range []string{"", "fleet"} {
		for _, list := range []string{"", "none"} {
			t.Logf("network %q, lists %q", network, list)
			vm := bootRouted(t, c.a, api.AttachRequest{ID: "vm-" + network + list, Network: network, AllowFrom: list, AllowTo: list})
			vm.requireSharedMAC(c.a)
			vm.freezeNeighbours()

			c.a.says("detach", "--keep", vm.att.ID)
			for range 2 {
				vm.plugInto(c.b, api.AttachRequest{})
				vm.awaitGateways()
			}
			vm.requireSharedMAC(c.b)

			c.b.says("detach", vm.att.ID)
		}
	}

	c.b.says("hide")
	c.a.says("network", "hide", "fleet")
	c.b.says("network", "hide", "fleet")
}

// TestGatewayOutlastsItsHost moves a guest, and then takes away its first host, the second host's
// daemon, and that host's rules.
func TestGatewayOutlastsItsHost(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	c := newRoutingCluster(t)
	vm := bootRouted(t, c.a, api.AttachRequest{ID: "vm", Network: "fleet"})
	vm.requireSharedMAC(c.a)
	vm.freezeNeighbours()

	vm.plugInto(c.b, api.AttachRequest{Incoming: true})
	waitFor(t, func() bool { return !slices.Contains(c.a.devices(), vm.att.Port) })
	end(t, c.a.daemon, syscall.SIGKILL)
	at(t, c.a, "eth0", netlink.LinkSetDown)
	vm.awaitOutsideVia(c.b)

	t.Log("the daemon is stopped, and the administrator reloads the saved rules")
	end(t, c.b.daemon, syscall.SIGTERM)
	nfttest.Reload(t, c.b.Namespace)
	forgetNeighbours(t, vm.Namespace)
	vm.awaitOutsideVia(c.b)
	require.Equal(t, vm.sharedMACs(), vm.gatewayMACs())

	t.Log("the daemon restores flushed rules")
	vm.freezeNeighbours()
	c.b.startDaemon()
	nfttest.Run(t, c.b.Namespace, "flush ruleset")
	vm.awaitOutsideVia(c.b)

	end(t, c.b.daemon, syscall.SIGTERM)
	c.b.store.Empty()
	c.b.inside("reset", "--db-prefix", filepath.Join(c.b.dir, "db-"))
	require.NotContains(t, nfttest.Run(t, c.b.Namespace, "list tables"), "gateway")
}

// TestGatewayIsOnlyForItsNetwork connects to the outside via a network's shared MAC address, from each network.
func TestGatewayIsOnlyForItsNetwork(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	c := newRoutingCluster(t)
	c.a.says("network", "create", "other")
	vm := bootRouted(t, c.a, api.AttachRequest{ID: "vm", Network: "fleet"})
	shared, err := net.ParseMAC(vm.sharedMACs()[vm.att.Gateway])
	require.NoError(t, err)

	reachesOutside := func(h *pathHost, network string) bool {
		sender := h.tenant(h.nickname+"-"+network, api.AttachRequest{Network: network, DefaultRoute: true})
		at(t, sender, "ethwe", func(link netlink.Link) error {
			return netlink.NeighSet(&netlink.Neigh{
				LinkIndex:    link.Attrs().Index,
				State:        netlink.NUD_PERMANENT,
				IP:           sender.att.Gateway.AsSlice(),
				HardwareAddr: shared,
			})
		})
		return callSite(sender, partner) != "timeout"
	}
	require.True(t, reachesOutside(c.a, "fleet"))
	require.False(t, reachesOutside(c.a, "other"))
	require.False(t, reachesOutside(c.a, ""))
	require.False(t, reachesOutside(c.b, "fleet"), "that host has no guest, and floods the frames")
}

// TestGatewayUpgradeAndRollback checks that guests keep their gateways, although they never repeat an ARP
// request or a neighbour solicitation.
func TestGatewayUpgradeAndRollback(t *testing.T) {
	released := releasedWeaver(t)
	t.Parallel()
	c := newRoutingCluster(t)

	c.a.run(released)
	old := bootRouted(t, c.a, api.AttachRequest{ID: "old", Network: "fleet"})
	old.awaitOutsideVia(c.a)
	old.freezeNeighbours()

	c.a.run(weaverPath(t))
	old.awaitOutsideVia(c.a)
	vm := bootRouted(t, c.a, api.AttachRequest{ID: "vm", Network: "fleet"})
	vm.requireSharedMAC(c.a)
	vm.freezeNeighbours()

	for _, program := range []string{released, weaverPath(t)} {
		t.Logf("host a runs %s", program)
		c.a.run(program)
		c.a.says("attach", "--tap", vm.att.ID) // the daemon has applied its records when this returns
		old.awaitOutsideVia(c.a)
		vm.awaitOutsideVia(c.a)
	}

	t.Log("the guest moves to a host with the last release")
	vm.requireSharedMAC(c.a)
	c.b.run(released)
	vm.plugInto(c.b, api.AttachRequest{Incoming: true})
	waitFor(t, func() bool { return callSite(vm, partner) == fmt.Sprint("outside ", c.b.public) })
}

const outside6 = "2001:db8::fe"

// newRoutingCluster returns a cluster with the network fleet, whose hosts a and b route both IP versions
// to the partner's site.
func newRoutingCluster(t *testing.T) *pathCluster {
	labtest.RequireTAP(t)
	c := newPathCluster(t, dataPath{mode: "bridged_vxlan", wire: wireVXLAN})
	outside := c.addOutside(c.a, c.b)
	configureLink(t, outside, "eth0", outside6+"/64")

	for _, h := range []*pathHost{c.a, c.b} {
		configureLink(t, h.Namespace, "eth0", public6(h)+"/64")
		h.says("network", "create", "fleet")
	}
	return c
}

func public6(h *pathHost) string { return "2001:db8::" + h.nickname }

// A routedGuest is a movable guest with a default route for each IP version.
type routedGuest struct {
	*migrant
	tap io.Closer // the hypervisor's device, unless that is the first device
}

func bootRouted(t *testing.T, h *pathHost, r api.AttachRequest) *routedGuest {
	r.TAP = true
	r.Movable = true
	r.DefaultRoute = true
	r.Resolver = true

	vm := &routedGuest{migrant: plugMigrant(t, h, r)}
	routeVia(t, vm.Namespace, "0.0.0.0/0", vm.att.Gateway.String())
	routeVia(t, vm.Namespace, "::/0", vm.att.Gateway6.String())
	return vm
}

// plugInto starts another hypervisor for the guest.
func (vm *routedGuest) plugInto(h *pathHost, r api.AttachRequest) {
	if vm.tap != nil {
		require.NoError(vm.t, vm.tap.Close())
	}

	r.ID = vm.att.ID
	r.TAP = true
	tap, err := tapguest.Open(h.Namespace, h.attach(r).Port)
	require.NoError(vm.t, err)

	vm.tap = tap
	vm.hypervisor.Plug(tap)
}

func (vm *routedGuest) gateways() []netip.Addr { return []netip.Addr{vm.att.Gateway, vm.att.Gateway6} }

// awaitGateways waits until the resolver responds at both gateways.
func (vm *routedGuest) awaitGateways() {
	vm.t.Helper()
	client := dns.Client{Timeout: 200 * time.Millisecond} // a port that has just got its carrier may lose a frame
	query := new(dns.Msg).SetQuestion("vm.weave.local.", dns.TypeA)

	for _, gateway := range vm.gateways() {
		ask := func() error {
			_, _, err := client.Exchange(query, netip.AddrPortFrom(gateway, 53).String())
			return err
		}
		waitFor(vm.t, func() bool { return vm.Do(ask) == nil })
	}
}

func (vm *routedGuest) awaitOutsideVia(h *pathHost) {
	vm.t.Helper()
	waitFor(vm.t, func() bool { return callSite(vm, partner) == fmt.Sprint("outside ", h.public) })
	waitFor(vm.t, func() bool { return callSite(vm, outside6) == "outside "+public6(h) })
}

// requireSharedMAC checks what the guest learns from the responses of its host, and from its requests.
func (vm *routedGuest) requireSharedMAC(h *pathHost) {
	vm.t.Helper()
	for _, asker := range []*lab.Namespace{vm.Namespace, h.Namespace} {
		forgetNeighbours(vm.t, asker)
		vm.awaitGateways()
		require.Equal(vm.t, vm.sharedMACs(), vm.gatewayMACs())
	}
}

// sharedMACs returns the right result of gatewayMACs.
func (vm *routedGuest) sharedMACs() map[netip.Addr]string {
	var subnet netip.Prefix
	if vm.att.Network != "" {
		subnet = vm.att.Addresses[0].Masked()
	}

	mac := netmac.Gateway(subnet).String()
	return map[netip.Addr]string{vm.att.Gateway: mac, vm.att.Gateway6: mac}
}

func (vm *routedGuest) gatewayMACs() map[netip.Addr]string {
	macs := map[netip.Addr]string{}
	forNeighbours(vm.t, vm.Namespace, func(n *netlink.Neigh) error {
		if addr := addrOfIP(n.IP); slices.Contains(vm.gateways(), addr) {
			macs[addr] = n.HardwareAddr.String()
		}
		return nil
	})
	return macs
}

// freezeNeighbours keeps the guest from learning other MAC addresses for its gateways.
func (vm *routedGuest) freezeNeighbours() {
	forNeighbours(vm.t, vm.Namespace, func(n *netlink.Neigh) error {
		if !slices.Contains(vm.gateways(), addrOfIP(n.IP)) {
			return nil
		}
		n.State = netlink.NUD_PERMANENT
		return netlink.NeighSet(n)
	})
}

func forgetNeighbours(t *testing.T, ns *lab.Namespace) { forNeighbours(t, ns, netlink.NeighDel) }

// forNeighbours calls f in a namespace for each neighbour that has a unicast IP address.
func forNeighbours(t *testing.T, ns *lab.Namespace, f func(*netlink.Neigh) error) {
	require.NoError(t, ns.Do(func() error {
		list, err := netlink.NeighList(0, netlink.FAMILY_ALL)
		for _, n := range list {
			if n.IP.IsGlobalUnicast() {
				err = errors.Join(err, f(&n))
			}
		}
		return err
	}))
}

func addrOfIP(ip net.IP) netip.Addr {
	addr, _ := netip.AddrFromSlice(ip)
	return addr.Unmap()
}
