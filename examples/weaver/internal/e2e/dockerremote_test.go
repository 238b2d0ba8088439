//go:build docker

package e2e

import (
	"fmt"
	"net/netip"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/docker"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

const (
	remoteGuide = "docs/guides/remote-access.md"
	remoteUnit  = "/etc/systemd/system/remote-access.service"
)

// remoteAccess is a cluster of two hosts, and two WireGuard clients that do not run the daemon.
type remoteAccess struct {
	t             *testing.T
	server, other *machine
	laptop, phone *machine

	resolver netip.Prefix // the server's address in the network shop
}

// TestDockerRemoteAccess follows the guide on remote access with the real WireGuard tools, and checks what a
// client can reach. It uses wireguard-go if the kernel lacks the module.
func TestDockerRemoteAccess(t *testing.T) {
	t.Parallel()
	labtest.RequirePath(t, toolbox.WireGuard())
	labtest.RequirePath(t, toolbox.OldNFT())
	labtest.RequireTool(t, "curl", "curl")

	machines := newMachines(t, docker.Old, docker.Old, docker.Old, docker.Old)
	r := &remoteAccess{t: t, server: machines[0], other: machines[1], laptop: machines[2], phone: machines[3]}
	for _, m := range machines {
		r.prepare(m)
	}
	r.startUpstream()
	r.startCluster()

	r.setUpServer()
	r.addClient(r.laptop, "alice", "10.99.0.2")
	r.addClient(r.phone, "bob", "10.99.0.3")
	r.awaitAccess(r.laptop, r.phone)
	require.Equal(t, "web", r.laptop.sh("curl -sS http://web"), "the search domain")
	require.Contains(t, r.laptop.sh("getent ahostsv4 outside.example"), cdnPrefix, "the client's other lookups")

	r.server.sh("systemctl restart weaver")
	r.awaitAccess(r.laptop)

	r.server.shutDown()
	r.server.boot()
	r.awaitAccess(r.laptop, r.phone)

	r.checkClientsAreApart()
	r.checkLimits()

	r.server.sh(r.commands("rm /etc/wireguard"))
	r.requireClosed(r.webAddr())
	r.awaitAccess(r.phone)

	r.server.sh(r.commands("disable --now"))
	require.NotContains(t, r.server.sh("weaver ps; ip netns list"), "remote")
	require.Empty(t, r.server.sh("ss -Hlun sport = :51820"))
}

// fenced returns the code block of the guide that contains a text.
func (r *remoteAccess) fenced(text string) string {
	r.t.Helper()
	return fromManual(r.t, remoteGuide, "( *```\\w+\n[^`]*"+regexp.QuoteMeta(text)+"[^`]*```)")
}

// block returns the file or script of the guide that contains a text.
func (r *remoteAccess) block(text string) string { return contentOf(r.fenced(text)) }

// commands is like block for a terminal session, and omits the prompts and the output.
func (r *remoteAccess) commands(text string) (script string) {
	r.t.Helper()
	for _, shown := range shownCommands(r.t, r.fenced(text)) {
		script += shown.command + "\n"
	}
	return script
}

// prepare boots a machine, installs WireGuard and nft, and starts a web server on all of the machine's addresses.
func (r *remoteAccess) prepare(m *machine) {
	m.boot()
	m.sh("cp /opt/tools/" + toolbox.WireGuard().Key() + "/root/usr/bin/* /usr/bin")
	m.sh(`printf '#!/bin/sh\nexec ` + m.Program(toolbox.OldNFT(), "nft") + ` "$@"\n' >/usr/local/bin/nft; chmod +x /usr/local/bin/nft`)

	require.NoError(r.t, m.Import(m.context(), "site", "hostname >/tmp/index.html; httpd -p 81 -h /tmp; exec httpd -f -h /tmp"))
	m.sh("docker run -d --restart always --network host site")
}

// startUpstream starts the name server that the server's /etc/resolv.conf lists. It lasts until the reboot.
func (r *remoteAccess) startUpstream() {
	socket, err := r.server.host.ListenPacket("udp4", "127.0.0.2:53")
	require.NoError(r.t, err)
	r.t.Cleanup(func() { _ = socket.Close() })

	go func() { _ = dns.ActivateAndServe(nil, socket, &cdn{t: r.t}) }()
}

// startCluster installs the daemons, and starts all containers on the host that is not the WireGuard server.
func (r *remoteAccess) startCluster() {
	password := r.server.sh("head -c 24 /dev/urandom | base64")
	for m, peer := range map[*machine]*machine{r.server: r.other, r.other: r.server} {
		require.NoError(r.t, os.WriteFile(m.Path("/root/password"), []byte(password), 0o600))
		m.sh("install -D Downloads/weaver /usr/local/bin/weaver")
		m.sh("weaver install --password-file password --plugin --spoof-guard " + peer.addr.Addr().String())
	}

	for _, network := range []string{"shop", "bank"} {
		r.other.sh(fmt.Sprintf("docker network create --driver weavemesh --ipam-driver weavemesh --ipam-opt network=%s %[1]s", network))
	}
	for name, network := range map[string]string{"web": "shop", "db": "shop", "vault": "bank"} {
		r.other.sh(fmt.Sprintf("docker run -d --name %s --hostname %[1]s --network %s site", name, network))
	}
	r.server.await("weaver network list | grep shop")
}

func (r *remoteAccess) setUpServer() {
	r.server.sh(r.block("cat > server.conf"))

	unit := r.block("[Unit]")
	if _, err := r.server.try("unshare --net ip link add probe type wireguard"); err != nil {
		// wireguard-go also keeps its socket where it was started. It forks before it has opened the device,
		// so the device must not move until the process responds.
		r.t.Log("the kernel has no WireGuard; using wireguard-go")
		unit = strings.Replace(unit, "ip link add wg-remote type wireguard", "sh -c 'wireguard-go wg-remote && wg show wg-remote'", 1)
	}
	r.server.writeFile(remoteUnit, unit)

	r.server.sh(r.commands("enable --now"))

	out := r.server.sh(r.commands("grep nameserver"))
	found := regexp.MustCompile(`(?s)nameserver ([\d.]+).*\nshop +\S+ +[\d.]+(/\d+)`).FindStringSubmatch(out)
	require.NotNil(r.t, found, out)
	r.resolver = netip.MustParsePrefix(found[1] + found[2])
}

// addClient creates a configuration on the server, and activates it on the client.
func (r *remoteAccess) addClient(client *machine, name, address string) {
	// Each cluster chooses its own subnet, so only the guide's endpoint stays.
	own := fmt.Sprintf("NAME=%s ADDRESS=%s DNS=%s SUBNET=%s\n", name, address, r.resolver.Addr(), r.resolver.Masked())
	r.server.sh(r.block("NAME=alice") + own + r.block("cat > client-"))

	config := r.server.sh("cat shop.conf; rm shop.conf")
	require.NoError(r.t, os.Mkdir(client.Path("/etc/wireguard"), 0o700))
	require.NoError(r.t, os.WriteFile(client.Path("/etc/wireguard/shop.conf"), []byte(config+"\n"), 0o600))

	// wg-quick passes the DNS settings to resolvconf, which the machines lack.
	client.sh(`printf '#!/bin/sh\ncat >/etc/resolv.conf\n' >/usr/local/bin/resolvconf; chmod +x /usr/local/bin/resolvconf`)
	client.sh(fromManual(r.t, remoteGuide, "`(wg-quick up .*?)`") + " >wg-quick.log 2>&1 || { cat wg-quick.log; false; }")

	// A client can edit its own configuration, so the limits must hold when it sends anything into the tunnel.
	client.sh(`wg set shop peer $(wg show shop peers) allowed-ips 0.0.0.0/0
		ip route add 10.99.0.0/24 dev shop
		sysctl net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.shop.rp_filter=0`)
}

// awaitAccess waits until the clients reach the allowed service by its name.
func (r *remoteAccess) awaitAccess(clients ...*machine) {
	r.t.Helper()
	for _, client := range clients {
		client.await("timeout 5 " + strings.TrimSpace(r.commands("curl http://")) + " | grep -x web")
	}
}

func (r *remoteAccess) containerAddr(name string) string {
	return r.other.sh("docker inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' " + name)
}

func (r *remoteAccess) webAddr() string { return r.containerAddr("web") }

// viaTunnel returns a command that fetches a page through the tunnel, even if the client has another route.
func viaTunnel(target string) string {
	return "curl -sS --max-time 2 --interface shop http://" + target
}

// requireClosed checks that the laptop cannot connect to the targets through the tunnel.
func (r *remoteAccess) requireClosed(targets ...string) {
	r.t.Helper()
	for _, target := range targets {
		// These are curl's exit codes for a failed connection and for a timeout.
		code := r.laptop.sh(viaTunnel(target) + " >/dev/null 2>&1 && echo 0 || echo $?")
		require.Contains(r.t, []string{"7", "28"}, code, target)
	}
}

// checkClientsAreApart checks that the guide's rule is what keeps one client from another.
func (r *remoteAccess) checkClientsAreApart() {
	const phone = "10.99.0.3"
	r.requireClosed(phone)

	r.server.sh("ip netns exec remote nft flush chain ip remote forward")
	r.laptop.await(viaTunnel(phone))
}

// checkLimits checks that the laptop reaches only the allowed service. It leaves the server without a list.
func (r *remoteAccess) checkLimits() {
	web := r.webAddr()
	vault := r.containerAddr("vault")
	host := []string{r.resolver.Addr().String(), r.server.addr.Addr().String()}
	denied := append([]string{web + ":81", r.containerAddr("db"), r.other.addr.Addr().String()}, host...)

	r.laptop.await(viaTunnel(web))
	r.requireClosed(denied...)
	r.requireClosed(vault)

	// The list must suffice, also for the addresses to which the namespace had no route.
	addRoute := "ip -n remote route add default via " + r.resolver.Addr().String()
	r.server.sh(addRoute)
	r.requireClosed(denied...)
	r.requireClosed(vault)
	r.laptop.await(viaTunnel(web))

	// Without the list, the host's ports stay closed. Once the host is exposed too, the same probes succeed.
	r.server.sh("sed -i 's/--allow-to [^ ]*/--allow-to any/' " + remoteUnit)
	r.server.sh(r.commands("daemon-reload") + addRoute)
	r.laptop.await(viaTunnel(web))
	r.requireClosed(host...)
	r.server.sh("weaver network expose shop")
	for _, target := range denied {
		r.laptop.await(viaTunnel(target))
	}

	// The other network stays isolated, although its own members reach the container.
	r.requireClosed(vault)
	require.Equal(r.t, "vault", r.other.sh("docker run --rm --network bank site wget -qO- http://"+vault))
}
