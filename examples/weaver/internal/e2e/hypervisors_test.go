package e2e

import (
	"bufio"
	"net/netip"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/tchook"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/tapguest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// script runs a shell script on a host, with the commands weaver, ip, tc and nft.
func (h *host) script(text string) string {
	h.t.Helper()
	for name, command := range map[string]string{
		"weaver": strconv.Quote(weaverPath(h.t)) + ` "$@" --http-addr ` + strconv.Quote(h.socket()),
		"ip":     strconv.Quote(labtest.RequireTool(h.t, "ip", "iproute2")) + ` "$@"`,
		"tc":     strconv.Quote(labtest.RequireTool(h.t, "tc", "iproute2")) + ` "$@"`,
		"nft":    strconv.Quote(labtest.RequireTool(h.t, "nft", "nftables")) + ` "$@"`,
	} {
		labtest.WriteProgram(h.t, filepath.Join(h.dir, name), []byte("#!/bin/sh\nexec "+command))
	}

	out, err := h.Command(h.t.Context(), "/bin/sh", "-ec", "PATH="+h.dir+":$PATH\n"+text).CombinedOutput()
	require.NoError(h.t, err, "%s\n%s", text, out)
	return string(out)
}

// wholeProtection is the result of tcxRoles for a guest with both access lists.
var wholeProtection = []tchook.Role{tchook.Checks, tchook.Seal, tchook.Clamp, tchook.Checks, tchook.Seal, tchook.Clamp}

// tcxRoles returns the roles of the tcx programs on a device's ingress hook, and then on its egress hook.
func tcxRoles(t *testing.T, host *lab.Namespace, name string) (roles []tchook.Role) {
	require.NoError(t, host.Do(func() error {
		link, err := device.Lookup(name)
		if err != nil {
			return err
		}

		for _, hook := range []tchook.Hook{tchook.Ingress(link.Index), tchook.Egress(link.Index)} {
			programs, err := tchook.Programs(hook)
			if err != nil {
				return err
			}
			for _, program := range programs {
				roles = append(roles, program.Role)
			}
		}
		return nil
	}))
	return roles
}

// A restrictedGuest may exchange traffic with one container. Another container keeps trying in both directions.
type restrictedGuest struct {
	*migrant
	caller *tenant
	siege  *siege
}

// restrictGuest gives a running guest in the network shop both access lists.
func restrictGuest(t *testing.T, h *pathHost, vm *migrant, r api.AttachRequest) restrictedGuest {
	g := restrictedGuest{
		migrant: vm,
		caller:  h.tenant("caller", api.AttachRequest{Network: r.Network, Names: []string{"caller"}}),
		siege:   newSiege(t),
	}
	denied := h.tenant("denied", api.AttachRequest{Network: r.Network})
	g.siege.add("udp", denied, vm.tenant, 0)
	g.siege.add("udp", vm.tenant, denied, 0)
	g.siege.awaitOpen()

	r.AllowFrom = "caller"
	r.AllowTo = "caller"
	h.attach(r)
	g.siege.close()
	return g
}

// check checks old and new connections, and that no denied packet has passed so far.
func (g restrictedGuest) check() {
	g.connect(g.caller, g.tenant)
	g.connect(g.tenant, g.caller)
	g.exchange()
	g.siege.requireHeld()
}

// TestGuestQdiscs changes the qdiscs of a running guest as a hypervisor does for a bandwidth limit.
// The last release has attached the guest.
func TestGuestQdiscs(t *testing.T) {
	released := releasedWeaver(t)
	if !labtest.RequireKernel(t, lab.BridgeNetfilter, lab.TCX) {
		return
	}
	t.Parallel()
	c := newEmptyCluster(t, dataPath{mode: "bridge"})
	h := c.newPublicHost("a")
	h.use(released)
	c.launch(h, "--ipalloc-init=consensus=1")
	h.says("network", "create", "fleet")

	request := api.AttachRequest{ID: "migrant", TAP: true, DHCP: true, Network: "fleet", Names: []string{"migrant"}, Resolver: true}
	vm := restrictGuest(t, h, bootMigrant(t, h, request), request)
	tc := func(commands string) string { return h.script("dev=" + vm.att.Port + "\n" + commands) }
	vm.check()

	h.run(weaverPath(t))
	require.NotContains(t, tc("tc qdisc show dev $dev"), "clsact")

	// The filter accepts every frame, so it would end the protection if it ran first.
	const limit = `tc qdisc add dev $dev root handle 1: pfifo
		tc qdisc add dev $dev ingress
		tc filter add dev $dev ingress priority 1 bpf direct-action bytecode '1,6 0 0 0'`
	const unlimit = "tc qdisc del dev $dev root; tc qdisc del dev $dev ingress"
	for _, program := range []string{weaverPath(t), released, weaverPath(t)} {
		h.run(program)
		for _, commands := range []string{limit, unlimit} {
			tc(commands)
			require.Equal(t, wholeProtection, tcxRoles(t, h.Namespace, vm.att.Port))
			vm.check()
		}
	}

	t.Log("a flush while the daemon is stopped cuts the guest off")
	tc(limit)
	end(t, h.daemon, syscall.SIGTERM)
	vm.siege.stop() // a packet can escape at the instant of a flush
	h.script("nft flush ruleset")

	serveSite(t, vm.Namespace, "guest", "")
	serveSite(t, vm.caller.Namespace, "caller", "")
	require.Equal(t, "timeout", callSite(vm.caller, vm.addr(0).String()))
	require.Equal(t, "timeout", callSite(vm, vm.caller.addr(0).String()))
}

// TestGuestWithOtherDHCPServer lets a guarded guest get its lease from a container on another host.
func TestGuestWithOtherDHCPServer(t *testing.T) {
	dnsmasq := labtest.RequireTool(t, "dnsmasq", "dnsmasq-base")
	busybox := labtest.RequirePath(t, toolbox.Busybox(), "root/bin/busybox")
	t.Parallel()
	c := newEmptyCluster(t, dataPath{mode: "bridged_vxlan", wire: wireVXLAN})
	c.hub = c.launch(c.newPublicHost("hub"), "--spoof-guard")
	a := c.launch(c.newPublicHost("a"), "--spoof-guard")
	a.says("network", "create", "shop")

	att := a.attach(api.AttachRequest{ID: "vm", TAP: true, Network: "shop"})
	addr := att.Addresses[0].Addr().String()
	guest := stockGuest(t, a.Namespace, att.Port, att.MAC)

	server := c.hub.tenant("server", api.AttachRequest{Network: "shop"})
	startUntilCleanup(t, server.Command(t.Context(), dnsmasq, "--no-daemon", "--conf-file=/dev/null", "--port=0", "--no-ping",
		"--leasefile-ro", "--dhcp-range="+addr+",static", "--dhcp-host="+att.MAC+","+addr))

	for name, flags := range map[string][]string{"unicast": nil, "broadcast": {"-B"}} {
		args := append([]string{"udhcpc", "-i", "eth0", "-n", "-q", "-f", "-t", "30", "-T", "1", "-s", "/bin/true"}, flags...)
		out, err := guest.Command(t.Context(), busybox, args...).CombinedOutput()
		require.NoError(t, err, "responses by %s: %s", name, out)
		require.Contains(t, string(out), "lease of "+addr)
	}
}

// TestForwardedPortSurvivesMove follows the guide's recipes for a forwarded port and for a further address.
func TestForwardedPortSurvivesMove(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	c := newPathCluster(t, dataPath{mode: "bridged_vxlan", wire: wireVXLAN})
	client := c.newPublicHost("client")
	setForwarding(t, c.a.Namespace, "1")
	setForwarding(t, c.b.Namespace, "1")
	c.a.says("network", "create", "fleet")

	vm := bootMigrant(t, c.a, api.AttachRequest{
		ID: "migrant", TAP: true, Movable: true, Network: "fleet", Names: []string{"migrant"}, Resolver: true, DefaultRoute: true,
	})
	routeVia(t, vm.Namespace, "0.0.0.0/0", vm.att.Gateway.String())
	serveSite(t, vm.Namespace, "guest", "")

	floating := vm.att.Addresses[0].Masked().Addr().As4()
	floating[3] = 200
	declared, undeclared := netip.AddrFrom4(floating), netip.AddrFrom4(floating).Next()
	declare := fromManual(t, hypervisorGuide, `(weaver attach [^\n]*--allow-address [^\n]*)`)
	c.a.script(strings.NewReplacer("vm1", "migrant", "10.40.255.200", declared.String()).Replace(declare))

	recipe := fromManual(t, hypervisorGuide, "(?s)## Forwarding a port.*?```sh\n(.*?)```")
	here := strings.NewReplacer("shop", "fleet", "192.0.2.1", c.a.public.String(), "10.40.255.1", vm.addr(0).String(), "2222", "80", ":22", ":80")
	c.a.script(here.Replace(recipe))

	var greeting string
	waitFor(t, func() bool {
		greeting = callSite(client, c.a.public.String())
		return strings.HasPrefix(greeting, "guest ")
	})
	open, err := client.DialContext(t.Context(), "tcp", netip.AddrPortFrom(c.a.public, 80).String())
	require.NoError(t, err)
	defer open.Close()
	_, err = bufio.NewReader(open).ReadString('\n')
	require.NoError(t, err)

	vm.migrate(c.a, c.b, true, func() {})
	awaitCall(t, client, c.a.public.String(), greeting)
	require.NoError(t, echoByte(open))

	neighbour := c.b.tenant("neighbour", api.AttachRequest{Network: "fleet"})
	requireReach(t, vm.Namespace, neighbour.Namespace, neighbour.addr(0))
	require.True(t, sendsFrom(t, vm.Namespace, declared.String(), neighbour.Namespace, neighbour.addr(0)))
	require.False(t, sendsFrom(t, vm.Namespace, undeclared.String(), neighbour.Namespace, neighbour.addr(0)))
}

// hypervisorTAP is the name that Proxmox gives the first device of guest 100.
const hypervisorTAP = "tap100i0"

// link returns the state of a host's device.
func (h *host) link(name string) (l device.Link) {
	h.t.Helper()
	require.NoError(h.t, h.Do(func() (err error) {
		l, err = device.Lookup(name)
		return err
	}))
	return l
}

// requireReleased checks that the hypervisor's device exists, is cut off, and has no trace of the daemon.
func (h *host) requireReleased() {
	h.t.Helper()
	l := h.link(hypervisorTAP)

	require.False(h.t, l.Up)
	require.Zero(h.t, l.Master)
	require.Empty(h.t, tcxRoles(h.t, h.Namespace, l.Name))
	require.NotRegexp(h.t, "overweave|clsact", h.script("ip link show "+l.Name+"; tc qdisc show dev "+l.Name))
}

// TestExistingDevice follows the guide's recipe for a device that the hypervisor creates.
func TestExistingDevice(t *testing.T) {
	released := releasedWeaver(t)
	if !labtest.RequireKernel(t, lab.BridgeNetfilter, lab.EBPF) {
		return
	}
	t.Parallel()
	c := newEmptyCluster(t, dataPath{mode: "bridge"})
	h := c.launch(c.newPublicHost("a"), "--ipalloc-init=consensus=1")
	h.says("network", "create", "fleet")

	const section = "(?s)## Devices that the hypervisor creates.*?"
	reserve := fromManual(t, hypervisorGuide, section+`a# (weaver attach [^\n]*)`)
	h.script(strings.ReplaceAll(reserve, "shop", "fleet"))
	h.script(fromManual(t, hypervisorGuide, section+`a# (weaver detach [^\n]*)`))

	afterStart := fromManual(t, hypervisorGuide, section+`after each start.*?a# ([^\n]*)`)
	h.script("ip tuntap add " + hypervisorTAP + " mode tap\n" + afterStart)

	request := api.AttachRequest{ID: "vm1", TAP: true, Network: "fleet", Names: []string{"migrant"}, Resolver: true}
	vm := restrictGuest(t, h, bootMigrant(t, h, request), request)
	require.Equal(t, hypervisorTAP, vm.att.Port)
	vm.check()

	stopGuest := func() {
		vm.hangUp()
		h.script("ip link del " + hypervisorTAP)
		waitFor(t, func() bool { return !strings.Contains(strings.Join(h.names(), " "), "migrant") })
	}
	startGuestOnBridge := func() {
		h.script("dev=" + hypervisorTAP + "; ip tuntap add $dev mode tap; ip link set $dev up master weave")
		tap, err := tapguest.Open(h.Namespace, hypervisorTAP)
		require.NoError(t, err)
		vm.hypervisor.Plug(tap)
	}

	for _, restarts := range []int{0, 1} {
		t.Logf("after %d restarts, the hypervisor connects a new device to the bridge of a stopped daemon", restarts)
		stopGuest()
		for range restarts {
			h.run(weaverPath(t))
			h.attach(api.AttachRequest{ID: "other", TAP: true, AllowFrom: "none"}) // waits for the rules of this run
		}
		end(t, h.daemon, syscall.SIGTERM)
		startGuestOnBridge()
		vm.check()
		vm.hangUp()

		h.startDaemon()
		waitFor(t, func() bool { return h.link(hypervisorTAP).Master == 0 })
		h.script(afterStart)
		vm.check()
	}

	t.Log("the guest survives a rollback, in which its record is rewritten")
	h.run(released)
	h.attach(api.AttachRequest{ID: "vm1", TAP: true, DHCP: true, Network: "fleet", Names: []string{"older"}})
	vm.check()
	h.run(weaverPath(t))
	vm.check()

	vm.hangUp()
	h.says("detach", "--keep", "vm1")
	h.requireReleased()
	h.script(afterStart)
	vm.check()

	t.Log("the guest's next device has another name")
	stopGuest()
	h.script("ip tuntap add renamed mode tap; weaver attach --tap --resume --device renamed vm1; weaver detach --keep vm1")
	h.script("ip tuntap add " + hypervisorTAP + " mode tap\n" + afterStart)

	h.says("detach", "vm1")
	h.requireReleased()
	vm.siege.requireHeld()
}

func TestExistingDeviceRequests(t *testing.T) {
	labtest.RequireTAP(t)
	if !labtest.RequireKernel(t, lab.BridgeNetfilter, lab.EBPF) {
		return
	}
	t.Parallel()
	c := newEmptyCluster(t, dataPath{mode: "bridge"})
	h := c.launch(c.newPublicHost("a"), "--ipalloc-init=consensus=1")
	h.says("network", "create", "shop")
	own := h.attach(api.AttachRequest{ID: "own", TAP: true})
	h.script(`ip link add vmbr0 type bridge
		ip link add other-veth type veth
		ip tuntap add bridged mode tap
		ip link set bridged master vmbr0
		ip tuntap add reused mode tap
		ip tuntap add ` + hypervisorTAP + " mode tap")

	t.Log("a refusal leaves the device alone")
	for name, reason := range map[string]string{
		"other-veth": "not a TAP device",
		"eth0":       "not a TAP device",
		"bridged":    "ip link set bridged nomaster",
		own.Port:     "belongs to own",
	} {
		before := h.link(name)
		h.refuses(reason, "attach", "--tap", "--allow-to=none", "--device", name, "vm1")
		require.Equal(t, before, h.link(name))
	}
	h.refuses("does not exist", "attach", "--tap", "--device=missing", "vm1")
	h.refuses("cannot be used with --device", "attach", "--tap", "--device", hypervisorTAP, "--queues=2", "vm1")

	t.Log("a refusal names a MAC address that works")
	args := []string{"attach", "--tap", "--network=shop", "--allow-to=none", "--device", hypervisorTAP, "vm1", "--mac"}
	_, refusal, _ := h.weaver(append(args, "bc:24:11:00:00:01")...)
	mac := regexp.MustCompile("02:77:[0-9a-f:]+").FindString(refusal)
	require.NotEmpty(t, mac, refusal)
	require.Contains(t, h.says(append(args, mac)...), mac)
	h.refuses("belongs to vm1", "attach", "--tap", "--device", hypervisorTAP, "vm2")
	h.says("detach", "vm1")

	chosen := mac[:len(mac)-2] + "2a"
	require.Regexp(t, `(?s)`+chosen+`.*\.42/24`, h.says(append(args, chosen)...))

	t.Log("the name of a parked guest's device now belongs to a veth pair")
	for _, remove := range []func(){
		func() { h.says("detach", "vm3") },
		func() {
			end(t, h.daemon, syscall.SIGTERM)
			h.store.Empty()
			h.inside("reset", "--db-prefix", filepath.Join(h.dir, "db-"))
		},
	} {
		require.Contains(t, h.says("attach", "--tap", "--device=reused", "--mac=bc:24:11:00:00:03", "vm3"), "bc:24:11:00:00:03")
		h.says("detach", "--keep", "vm3")
		h.script("ip link del reused; ip link add reused type veth")

		remove()
		h.script("ip link del reused; ip tuntap add reused mode tap") // fails if the pair is gone
	}
	h.requireReleased()
	require.NotContains(t, h.devices(), own.Port)
}
