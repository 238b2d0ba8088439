//go:build docker

package e2e

import (
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/lab/docker"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// restrictedProject is a Compose project with access rules. Each start of job begins with two forbidden connections, and
// logs whatever they return.
const restrictedProject = `
services:
  db:
    image: busybox
    command: nc -ll -p 80 -e echo db
    restart: always
    stop_signal: SIGKILL
    labels: {overweave.allow-from: "job:80", overweave.allow-to: none}
  web:
    image: busybox
    command: nc -ll -p 80 -e echo web
    restart: always
    stop_signal: SIGKILL
  job:
    image: busybox
    command: sh -c 'nc -w1 ` + printer + ` 80 & nc -w1 web 80; wait; echo tried; exec sleep 1000'
    restart: always
    stop_signal: SIGKILL
    depends_on: [web]
    labels:
      overweave.allow-to: db:80, partner.example:80
  sidecar:
    image: busybox
    command: sleep 1000
    restart: always
    stop_signal: SIGKILL
    network_mode: service:job
networks:
  default:
    driver: weavemesh
    ipam:
      driver: weavemesh
      options: {network: shop, require-access-rules: "true"}
`

// addSite connects a host to a site with a printer and a partner, and returns the flag that makes the site's DNS server
// the daemon's upstream.
func (h *host) addSite() (flag string) {
	t := h.t
	site := h.container(strings.ReplaceAll(t.Name(), "/", "-"))
	ns, err := os.Open(site.Path())
	require.NoError(t, err)
	defer ns.Close()
	link := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "site"}, PeerName: "eth0", PeerNamespace: netlink.NsFd(ns.Fd())}
	require.NoError(t, h.Do(func() error { return netlink.LinkAdd(link) }))
	t.Cleanup(func() { _ = h.Do(func() error { return netlink.LinkDel(link) }) }) // other tests share the host
	configureLink(t, site, "eth0", printer+"/24", partner+"/32")
	configureLink(t, h.Namespace, "site", "192.168.7.6/24")
	routeVia(t, h.Namespace, partner+"/32", printer)
	serveSite(t, site, "office", printer)
	return "--resolv-conf=" + h.writeFile("resolv.conf", "nameserver "+printer+"\n")
}

// TestDockerRules checks the labels for access rules. The steps build on each other.
func TestDockerRules(t *testing.T) {
	t.Parallel()
	labtest.RequirePath(t, toolbox.Compose())
	eachEngine(t, 1, func(t *testing.T, hosts []*host) {
		h := hosts[0]
		resetAfterTest(t, h)
		upstream := h.addSite()

		t.Log("without Docker's API, a container waits for its labels to be read")
		blind := h.start("--docker-api", "unix:///run/other.sock")
		h.isolatedNetwork("early")
		h.failsWith("correct the daemon's --docker-api",
			"docker run -d --name early --network early --restart always --stop-signal KILL -l overweave.allow-from=none busybox sleep 1000")
		h.stop(blind, syscall.SIGTERM)

		daemon := h.startProxy(upstream)
		h.hasNetwork()
		h.awaitPrints("true", "docker inspect -f {{.State.Running}} early")
		require.NotEmpty(t, h.dockerTenant("early").att.AllowFrom)
		h.run("docker", "rm", "-f", "early")

		h.run(docker.Compose, "-f", h.writeFile("compose.yaml", restrictedProject), "-p", "shop", "up", "-d")
		requireRestricted(h, 1)
		h.failsWith("NXDOMAIN", "docker exec shop-job-1 nslookup -type=a secret.example.")
		testDockerWaysOut(h)
		testDockerRuleRefusals(h)

		t.Log("Docker restarts the containers before it answers requests")
		require.NoError(t, h.docker.StopEngine(syscall.SIGTERM))
		require.NoError(t, h.docker.StartEngine(t.Context()))
		requireRestricted(h, 2)
		h.awaitPrints("db", "docker exec shop-sidecar-1 nc -w2 db 80")

		t.Log("the rules outlive the daemon")
		web := h.run("docker", "inspect", "-f", "{{.NetworkSettings.Networks.shop_default.IPAddress}}", "shop-web-1")
		h.stop(daemon, syscall.SIGKILL)
		h.failsWith("timed out", "docker exec shop-job-1 nc -w1 "+web+" 80")
		h.failsWith("timed out", "docker exec shop-job-1 timeout 9 nslookup -type=a -timeout=1 web.")
		h.start(upstream)
		requireRestricted(h, 2)
	})
}

func (h *host) awaitWarning(text string) {
	h.t.Helper()
	waitFor(h.t, func() bool { return strings.Contains(strings.Join(h.report().NetworkWarnings, "\n"), text) })
}

// requireRestricted checks the project after job has been started a number of times.
func requireRestricted(h *host, starts int) {
	h.t.Helper()
	h.awaitPrints(strings.TrimSpace(strings.Repeat("tried\n", starts)), "docker logs shop-job-1 2>/dev/null")
	h.awaitPrints("db", "docker exec shop-job-1 nc -w2 db 80")
	h.awaitPrints("office 192.168.7.6", "docker exec shop-job-1 nc -w2 partner.example 80")
	h.awaitPrints("office 192.168.7.6", "docker exec shop-web-1 nc -w2 "+printer+" 80")
	h.failsWith("timed out", "docker exec shop-job-1 nc -w1 web 80")
	h.failsWith("timed out", "docker exec shop-web-1 nc -w1 db 80")
	require.Equal(h.t, "ethwe0\nlo", h.in("shop-job-1", "ls", "/sys/class/net"))
	require.Regexp(h.t, `eth\d`, h.in("shop-web-1", "ls", "/sys/class/net"), "other containers keep Docker's bridge")
}

func testDockerWaysOut(h *host) {
	h.t.Log("Docker's DNS server is closed at its real port too")
	const askDocker = ` sh -c 'port=$(grep -o "0B00007F:...." /proc/net/udp | cut -d: -f2); nslookup -type=a -timeout=1 web. 127.0.0.11:$((0x$port))'`
	h.run("sh", "-c", "docker exec shop-web-1"+askDocker)
	h.failsWith("timed out", "docker exec shop-job-1"+askDocker)

	h.t.Log("a bridge network that is connected later carries nothing")
	h.run("sh", "-c", "docker network create --subnet 192.168.9.0/24 side && docker run -d --name peer --network side --ip 192.168.9.9 --stop-signal KILL"+greeter+"peer")
	for _, name := range []string{"shop-web-1", "shop-job-1"} {
		h.run("docker", "network", "connect", "side", name)
	}
	h.awaitPrints("peer", "docker exec shop-web-1 nc -w2 192.168.9.9 80")
	h.failsWith("timed out", "docker exec shop-job-1 nc -w1 192.168.9.9 80")
	for _, name := range []string{"shop-web-1", "shop-job-1"} {
		h.run("docker", "network", "disconnect", "side", name)
	}

	h.t.Log("a second network of ours gets the rules, and outside names keep working")
	h.run("docker", "network", "create", "-d", "weavemesh", "--ipam-driver", "weavemesh", "--ipam-opt", "network=aux", "aux")
	h.run("docker", "network", "connect", "aux", "shop-job-1")
	h.awaitPrints("office 192.168.7.6", "docker exec shop-job-1 nc -w2 partner.example 80")
	h.failsWith("timed out", "docker exec shop-job-1 nc -w1 "+printer+" 80")
	h.run("docker", "network", "disconnect", "aux", "shop-job-1")
}

func testDockerRuleRefusals(h *host) {
	h.t.Log("a container whose rules cannot be enforced does not run")
	for flags, says := range map[string]string{
		"run --network shop_default -l overweave.allow-to=db,db:http":      `label overweave.allow-to: invalid rule "db:http"`,
		"run --network shop_default -l overweave.allow-to=db:53,udp":       "it can never match",
		"run --network shop_default -l overweave.allow_to=db":              `unknown label "overweave.allow_to"`,
		"run --network shop_default -l overweave.allow-to=db -p 8080:80":   "published ports",
		"run --network weave -l overweave.allow-to=partner.example":        "weaver expose",
		"run --network shop_default -l overweave.route=exit":               `unknown label "overweave.route"`,
		viaProxy + " run -l overweave.alow-form=none":                      `unknown label "overweave.alow-form"`,
		viaProxy + " run -l overweave.allow-to=db":                         "Docker's bridge would bypass the rules",
		viaProxy + " run -l overweave.allow-from=10.32.0.1/12 --name rule": "host bits",
	} {
		h.failsWith(says, "docker "+flags+" --rm busybox true")
	}

	// A container that has run before may be from an earlier release, and its labels cannot change.
	h.run("docker", "run", "--name", "veteran", "--network", "side", "-l", "overweave.allow-from=db:53,udp", "busybox", "true")
	h.run("sh", "-c", "docker network disconnect side veteran && docker network connect shop_default veteran && docker start -a veteran && docker rm veteran")

	h.run("sh", "-c", "docker create --name both --network shop_default -l overweave.allow-to=db busybox true && docker network connect side both")
	h.failsWith("the network side would bypass the rules", "docker start both")
	for name, network := range map[string]string{"sharer": "container:shop-web-1", "bridged": "side"} { // Docker does not call our driver
		h.run("docker", "run", "-d", "--name", name, "--network", network, "-l", "overweave.allow-to=none", "busybox", "sleep", "1000")
		h.awaitWarning("container " + name + " was stopped")
		h.awaitPrints("false", "docker inspect -f {{.State.Running}} "+name)
	}

	h.t.Log("other labels without effect are listed")
	h.run("sh", "-c", "docker run -d --name misspelled --network side --stop-signal KILL -l overweave.alow-form=none busybox sleep 1000")
	h.run("sh", "-c", "docker run -d --name unknown --network shop_default --stop-signal KILL -l overweave.private=true busybox sleep 1000")
	h.awaitWarning(`not on the overlay, and its labels are invalid: unknown label "overweave.alow-form"`)
	h.awaitWarning(`["overweave.private"] of container unknown have no effect`)

	h.t.Log("the proxy and the attach command read the labels too")
	weaver := func(args string) string { return weaverPath(h.t) + " " + args + " --http-addr " + h.socket() }
	h.run("sh", "-c", "docker "+viaProxy+" run -d --name proxied --stop-signal KILL -l overweave.allow-from=web busybox sleep 1000")
	h.run("sh", "-c", "docker run -d --name plain --network none --stop-signal KILL -l overweave.allow-to=db busybox sleep 1000")
	h.failsWith("change the label instead", weaver("attach --allow-to any plain"))
	h.run("sh", "-c", weaver("attach plain"))
	require.Regexp(h.t, "proxied .* allow-from=web\nplain .* allow-to=db$", h.run("sh", "-c", weaver("ps proxied plain")))
}
