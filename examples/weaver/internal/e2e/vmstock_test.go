package e2e

import (
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// newGuestHost returns a host whose daemon, once started, is the resolver of its workloads.
func newGuestHost(t *testing.T) *host {
	labtest.RequireTAP(t)
	h := newServer(t)
	h.args = append(h.args, "--mode=bridge", "--spoof-guard", "--dns-listen-address=bridges", "--resolv-conf", h.writeFile(resolvConfName, ""))
	return h
}

// TestStockGuest runs systemd-networkd and systemd-resolved with their defaults in a guest.
func TestStockGuest(t *testing.T) {
	labtest.Heavy(t)
	if !labtest.RequireKernel(t, lab.BridgeNetfilter, lab.EBPF) {
		return
	}
	t.Parallel()
	h := newGuestHost(t)
	daemon := h.start()
	h.says("network", "create", "shop")
	h.says("network", "create", "blog")
	h.tenant("secret", api.AttachRequest{Network: "blog", Names: []string{"secret"}})
	db := h.attach(api.AttachRequest{ID: "db", TAP: true, Network: "shop", Names: []string{"db"}})
	dbGuest := stockGuest(t, h.Namespace, db.Port, db.MAC, db.Addresses...)
	att := h.attach(api.AttachRequest{ID: "vm1", TAP: true, DHCP: true, Network: "shop", Resolver: true, AllowTo: "db.shop.weave.internal"})
	guest := stockGuest(t, h.Namespace, att.Port, att.MAC)

	vm := &resolvedHost{host: h, resolvedSystem: newResolvedSystem(t, guest)}
	vm.configure()
	vm.write("etc/systemd/network/eth0.network", "[Match]\nName=eth0\n[Network]\nDHCP=yes\n")
	vm.startBus()
	vm.service("env SYSTEMD_LOG_LEVEL=debug systemd-networkd 2>/run/log", "busctl --auto-start=no call org.freedesktop.network1 / org.freedesktop.DBus.Peer Ping")
	vm.awaitText("cat /run/systemd/netif/leases/*", "HOSTNAME=vm1")
	vm.startResolved()
	for _, name := range []string{"db.weave.internal", "db.shop.weave.internal"} {
		vm.awaitText("getent hosts "+name, db.Addresses[0].Addr().String())
	}
	require.Equal(t, dns.RcodeNameError, lookUpFrom(t, guest, "127.0.0.53:53", "secret.blog.weave.internal.").Rcode)

	t.Log("the daemon is stopped")
	end(t, daemon, syscall.SIGTERM)
	require.Equal(t, 1500, mtu(t, guest, "eth0"))
	requireTransfer(t, guest, dbGuest, db.Addresses[0].Addr())

	t.Log("the next daemon answers a missed renewal, which the guest would not repeat for minutes")
	const serverAddr, serverMAC = "169.254.0.67", "fe:ff:a9:fe:00:43" // the same in every run
	// Without a neighbour entry, the request would wait for ARP, and so reach the next daemon.
	require.NoError(t, guest.Command(t.Context(), labtest.RequireTool(t, "ip", "iproute2"),
		"neighbour", "replace", serverAddr, "lladdr", serverMAC, "dev", "eth0").Run())
	vm.must("networkctl renew eth0")
	const renewal = "REQUEST (renewing)"
	vm.awaitText("cat /run/log", renewal)
	h.start()
	waitFor(t, func() bool {
		log, err := os.ReadFile(filepath.Join(vm.files, "run/log"))
		require.NoError(t, err)
		return strings.Contains(strings.Split(string(log), renewal)[1], ": ACK")
	})
}

// TestClones follows the recipe for clones in the guide to virtual machines.
func TestClones(t *testing.T) {
	labtest.Heavy(t)
	if !labtest.RequireKernel(t, lab.BridgeNetfilter, lab.EBPF) {
		return
	}
	t.Parallel()
	h := newGuestHost(t)
	shell := newShellHost(t, h.Host, "host")
	daemon := exec.CommandContext(t.Context(), weaverPath(t), h.args...)
	daemon.Stderr = t.Output()
	require.NoError(t, shell.do(daemon.Start)) // it must see the shell's /run/netns
	t.Cleanup(func() { _ = daemon.Wait() })
	waitFor(t, func() bool {
		_, _, code := h.weaver("network", "create", "shop")
		return code == 0
	})
	for name, command := range map[string]string{
		"weaver": fmt.Sprintf(`%q "$@" --http-addr %q`, weaverPath(t), h.socket()),
		"ip":     fmt.Sprintf(`%q "$@"`, labtest.RequireTool(t, "ip", "iproute2")),
		"nft":    fmt.Sprintf(`%q "$@"`, labtest.RequireTool(t, "nft", "nftables")),
	} {
		labtest.WriteProgram(t, filepath.Join(h.dir, name), []byte("#!/bin/sh\nexec "+command))
	}
	sh := func(script string) {
		cmd := exec.Command("/bin/sh", "-ec", "PATH="+h.dir+":$PATH\n"+script)
		cmd.Stderr = t.Output()
		require.NoError(t, shell.do(cmd.Run))
	}
	web := h.tenant("web", api.AttachRequest{Network: "shop", Names: []string{"web"}})
	db := h.tenant("db", api.AttachRequest{Network: "shop", Names: []string{"db"}})
	serveSite(t, web.Namespace, "web", "")
	serveSite(t, db.Namespace, "db", "")

	const gateway = "192.168.241.1"
	recipe := fromManual(t, "docs/guides/virtual-machines.md", "(?s)## Clones.*?```sh\n(.*?)```")
	guests := map[string]*lab.Namespace{}
	for _, name := range []string{"clone1", "clone2"} {
		// The hypervisor needs a namespace of the lab, so the recipe adopts that namespace instead of creating its own.
		jail := h.container(name)
		adopt := fmt.Sprintf("mkdir -p /run/netns; touch /run/netns/$clone; mount -nc --bind %s /run/netns/$clone", jail.Path())
		sh("clone=" + name + "\n" + strings.Replace(recipe, `ip netns add "$clone"`, adopt, 1))
		guests[name] = stockGuest(t, jail, "tap0", "02:00:00:00:00:02", netip.MustParsePrefix("192.168.241.2/30"))
		routeVia(t, guests[name], "0.0.0.0/0", gateway)
		serveSite(t, guests[name], name, "")
	}
	addrs := map[string]string{}
	for name, guest := range guests {
		var response *dns.Msg
		waitFor(t, func() bool { // the bridge forwards only after it has noticed the TAP device's carrier
			response = askDNS(t.Context(), guest, gateway+":53", name+".weave.internal.", dns.TypeA)
			return response != nil
		})
		require.Len(t, response.Answer, 1)
		addrs[name] = response.Answer[0].(*dns.A).A.String()
		awaitCall(t, guest, db.addr(0).String(), "db "+addrs[name])
		awaitCall(t, web, addrs[name], name+" "+web.addr(0).String())
	}
	require.Equal(t, "timeout", callSite(guests["clone1"], web.addr(0).String()))
	require.Equal(t, "timeout", callSite(db, addrs["clone1"]))

	t.Log("with new lists, full-size segments pass between the clones")
	sh(`weaver attach --network shop --allow-to clone2:80 clone1
		weaver attach --network shop --allow-from clone1:80 clone2`)
	require.Equal(t, "timeout", callSite(guests["clone1"], db.addr(0).String()))
	conn, err := guests["clone1"].DialContext(t.Context(), "tcp", addrs["clone2"]+":80")
	require.NoError(t, err)
	defer conn.Close()
	require.NoError(t, conn.SetDeadline(time.Now().Add(waitAtMost)))
	data := make([]byte, 10_000)
	_, err = conn.Write(data)
	require.NoError(t, err)
	_, err = io.ReadFull(conn, data)
	require.NoError(t, err)
}
