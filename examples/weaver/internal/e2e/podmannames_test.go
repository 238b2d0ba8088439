//go:build docker

package e2e

import (
	"net"
	"strings"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
)

// The name servers of serveOffice. Only the office's server knows the name nas.office.example.
const hostServer, officeServer = "192.0.2.53", "192.0.2.54"

// serveOffice runs the name server of the host's resolv.conf, and the name server of an office.
func serveOffice(t *testing.T, h *host) {
	for _, addr := range []string{hostServer, officeServer} {
		h.run("ip", "address", "add", addr, "dev", "lo")
		conn, err := h.ListenPacket("udp4", addr+":53")
		require.NoError(t, err)
		t.Cleanup(func() { conn.Close() })
		server := &dns.Server{PacketConn: conn, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
			response, q := new(dns.Msg).SetRcode(query, dns.RcodeNameError), query.Question[0]
			response.RecursionAvailable = true
			if addr == officeServer && q.Name == "nas.office.example." {
				response.Rcode = dns.RcodeSuccess
				if q.Qtype == dns.TypeA {
					response.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: q.Name, Rrtype: dns.TypeA, Class: dns.ClassINET}, A: net.IP{192, 0, 2, 80}}}
				}
			}
			_ = w.WriteMsg(response)
		})}
		go func() { _ = server.ActivateAndServe() }()
	}
}

// restarter kills the daemon, calls whileDown, and starts the daemon with further flags.
type restarter func(whileDown func(), flags ...string)

// testPodmanOracle runs the containers of TestDockerOracle on Podman's bridge networks, and again on the overlay.
func testPodmanOracle(t *testing.T, a *host, restart restarter) {
	t.Log("the overlay resolves the same names as Podman's bridge networks")
	plain, spread := project{"podman", "plain", "", a, a}, project{"podman", "spread", "", a, a}
	o := oracle{t, plain, spread, map[string]*host{"far-1": a}, map[string]string{}}
	o.deliberate["db.example.com"] = "" // a name with a dot must end in the overlay's domain
	o.step("started", "", func(p project) {
		for _, network := range []string{"front", "back"} {
			if p == spread {
				p.command("network create --driver weave P_" + network)
			} else { // the daemon cannot recognize the bridge by its name
				p.command("network create --interface-name " + network + " P_" + network)
			}
		}
		for _, c := range []string{
			"far-1 --network P_front --network P_back",
			"twin-1 --network P_front:alias=twin,alias=pool",
			"db-1 --hostname dbhost --network P_front:alias=db,alias=pool,alias=both,alias=db.example.com",
			"app-1 --network P_back:alias=app,alias=both",
			"app-2 --network P_back:alias=app,alias=both",
		} {
			p.command("run -d --name P-" + c + " busybox sleep 1000")
		}
	})
	for _, change := range oracleChanges {
		o.enter(change.state)
		if change.state == "connected" {
			o.step("daemon restarted", "", func(p project) {
				if p == spread {
					restart(func() {})
				}
			})
		}
	}
}

// testPodmanBesideBridge uses the networks of testPodmanOracle. The daemon has started after aardvark-dns.
func testPodmanBesideBridge(t *testing.T, a *host, restart restarter) {
	t.Log("a container in a bridge network and in the overlay resolves the names of both")
	a.podman("run -d --name cache --network plain_front" + greeter + "cache")
	const bothNames = " sh -c 'echo $(nc -w9 cache 80) $(nc -w9 NAME 80)'"
	for network, name := range map[string]string{"shop": "db", "vault": "safe"} { // vault is internal
		line := "podman run --rm --network plain_front --network " + network + " busybox" + strings.Replace(bothNames, "NAME", name, 1)
		require.Equal(t, "cache "+name, a.run("sh", "-c", line))
	}
	a.podman("run -d --name late --network plain_front --dns " + officeServer + " busybox sleep 1000")
	a.podman("network connect shop late")
	late := "podman exec late" + strings.Replace(bothNames, "NAME", "db", 1)
	require.Equal(t, "cache db", a.run("sh", "-c", late))

	t.Log("--dns selects the server for outside names")
	const office = " nslookup -type=a nas.office.example"
	a.podman("run -d --name clerk --network shop --dns " + officeServer + " busybox sleep 1000")
	for _, name := range []string{"clerk", "late"} {
		require.Contains(t, a.podman("exec "+name+office), "192.0.2.80")
		require.Contains(t, a.podman("exec "+name+" nslookup 10.40.0.77"), "db.shop.weave.local")
	}
	a.failsWith("NXDOMAIN", "podman exec db"+office)

	t.Log("without the relay, resolv.conf lists the daemon's server")
	require.Contains(t, a.podman("run --rm --network shop:dns_relay=false busybox cat /etc/resolv.conf"), "nameserver 10.40.0.")
	a.podman("network create --disable-dns nameless")
	require.Equal(t, "db", a.podman("run --rm --network nameless --network shop:dns_relay=false busybox nc -w9 db 80"))

	t.Log("a container can publish port 53 beside the daemon")
	const published = "podman run --rm --network host busybox nc -w2 10.0.0.1 53"
	a.podman("run -d --network podman -p 10.0.0.1:53:53 -p 10.0.0.1:53:53/udp busybox nc -ll -p 53 -e echo published")
	a.awaitPrints("published", published)
	a.awaitPrints("cache db", late)

	t.Log("the relays need a server on port 53 of the overlay")
	restart(func() {
		for _, name := range []string{"clerk", "late"} { // the office's server must not get the overlay's names
			a.failsWith("timed out", "podman exec "+name+" nslookup -type=a -timeout=1 nas.office.example")
		}
	}, "--dns-listen-address", "127.0.0.1:5353")
	waitFor(t, func() bool { return hasProblem(a, "dns-relay-failed") })
	restart(func() {}, "--dns-listen-address", "bridges")
	a.awaitPrints("published", published)
	a.awaitPrints("cache db", late)
}
