//go:build docker

package e2e

import (
	"context"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab/docker"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// privateHosts returns two linked hosts that no other test shares. They have no default route, and
// neither Debian's Docker nor a daemon is running on them yet.
func privateHosts(t *testing.T) (a, b *host) {
	labtest.Require(t)
	labtest.RequireUsers(t)
	if err := docker.Old.Missing(); err != nil {
		labtest.Unavailable(t, err)
	}
	p := new(enginePair)
	t.Cleanup(p.close)
	require.NoError(t, p.open(docker.Old))
	a, b = p.host(t, 0, 2), p.host(t, 1, 2)
	for _, h := range []*host{a, b} { // hide the name servers of this machine; queries for outside names fail at once
		h.run("sh", "-c", "echo nameserver 192.0.2.53 > /run/resolv.conf; [ ! -e /etc/resolv.conf ] || mount --bind /run/resolv.conf /etc/resolv.conf")
	}
	return a, b
}

// podman runs Podman with arguments that are separated by spaces.
func (h *host) podman(args string) string {
	h.t.Helper()
	return h.run("podman", strings.Fields(args)...)
}

// try runs a command line that may fail.
func (h *host) try(line string) (out string, ok bool) {
	ctx, cancel := context.WithTimeout(context.Background(), engineTime) // it is also called during cleanup
	defer cancel()
	text, err := h.docker.Command(ctx, "sh", "-c", line).CombinedOutput()
	return strings.TrimSpace(string(text)), err == nil
}

// failsWith runs a command line that must fail with a message.
func (h *host) failsWith(message, line string) {
	h.t.Helper()
	out, ok := h.try(line)
	require.False(h.t, ok, out)
	require.Contains(h.t, out, message)
}

// awaitPrints repeats a command line until it prints want.
func (h *host) awaitPrints(want, line string) {
	h.t.Helper()
	var out string
	defer func() {
		if out != want {
			h.t.Logf("%s: %s", line, out)
		}
	}()
	waitFor(h.t, func() bool {
		out, _ = h.try(line)
		return out == want
	})
}

// greeter is the image and command of a container that sends the next argument to every client of port 80.
const greeter = " busybox nc -ll -p 80 -e echo "

// TestPodman runs Podman on the host a and Docker on the host b. The steps build on each other.
func TestPodman(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	a, b := privateHosts(t)
	labtest.RequirePath(t, toolbox.Podman())
	require.NoError(t, a.docker.InstallPodman(t.Context(), "weave", weaverPath(t)))
	require.NoError(t, b.docker.StartEngine(t.Context()))
	flags := []string{"10.0.0.2", "--ipv6", "--plugin=false"}
	serveOffice(t, a)
	daemon := a.start(append(flags, "--ipalloc-grace=1h")...)
	restart := func(whileDown func(), more ...string) {
		require.NoError(t, a.docker.Signal(daemon, syscall.SIGKILL))
		<-a.ended
		whileDown()
		daemon = a.start(slices.Concat(flags, []string{"--ipalloc-grace=1h"}, more)...)
	}
	b.start("10.0.0.1", "--ipv6")
	t.Cleanup(b.clean)
	t.Cleanup(func() { a.try("podman pod rm -af -t0; podman rm -af -t0") })
	a.run("ln", "-s", a.socket(), api.DefaultSocket) // in the host's own /run

	testPodmanWithDocker(t, a, b)
	testPodmanNetworks(t, a)
	testPodmanPod(t, a, b)
	testPodmanRoutes(t, a, b)
	testPodmanRefusals(t, a)
	testPodmanRules(t, a)
	testPodmanExemptions(a)
	testPodmanOracle(t, a, restart)
	testPodmanBesideBridge(t, a, restart)

	t.Log("the daemon hangs, and then is down")
	require.NoError(t, a.docker.Signal(daemon, syscall.SIGSTOP))
	a.podman("network disconnect shop db")
	require.Equal(t, "lo", a.podman("exec db ls /sys/class/net"))
	require.NoError(t, a.docker.Signal(daemon, syscall.SIGKILL))
	_ = daemon.Process.Signal(syscall.SIGCONT) // nsenter stops together with its child
	<-a.ended
	require.NotContains(t, a.podman("stop -a -t0"), "error")
	a.failsWith("no daemon listens", "podman start other")
	a.start(append(flags, "--ipalloc-grace=1ms")...)
	waitFor(t, func() bool {
		return !slices.ContainsFunc(a.ids(), func(id string) bool { return strings.HasPrefix(id, "podman:") })
	})
	waitFor(t, func() bool { return len(b.addressesOf("db.shop.weave.local.")) == 0 })
	a.podman("run --rm --network shop --ip 10.40.0.77 busybox true")
}

func testPodmanWithDocker(t *testing.T, a, b *host) {
	t.Log("names, aliases and static addresses")
	a.podman("network create --driver weave --subnet 10.40.0.0/24 --ipv6 shop")
	b.run("sh", "-c", "docker network create --driver weavemesh --ipam-driver weavemesh --ipam-opt network=shop shop")
	id := a.podman("run -d --network shop --name db --network-alias data --ip 10.40.0.77" + greeter + "db")
	b.run("sh", "-c", "docker run -d --network shop --name web"+greeter+"web")
	a.awaitPrints("web", "podman exec db nc -w2 web 80")
	for _, name := range []string{"db", "data", id[:12], "10.40.0.77"} {
		b.awaitPrints("db", "docker exec web nc -w2 "+name+" 80")
	}
	require.Contains(t, a.podman("exec db nslookup 10.40.0.77"), "db.shop.weave.local")

	t.Log("a restart and a reload keep the addresses")
	const addresses = "inspect -f {{.NetworkSettings.Networks.shop.IPAddress}},{{.NetworkSettings.Networks.shop.GlobalIPv6Address}} db"
	before := a.podman(addresses)
	require.Contains(t, before, "10.40.0.77,fd")
	a.podman("network reload db")
	require.Equal(t, before, a.podman(addresses))
	a.podman("restart -t0 db")
	b.awaitPrints("db", "docker exec web nc -w2 10.40.0.77 80")
}

func testPodmanNetworks(t *testing.T, a *host) {
	t.Log("another network is isolated until the container is connected")
	a.podman("network create --driver weave -o ignore_ports=true blog")
	a.podman("run -d --network blog --name other" + greeter + "other")
	a.failsWith("bad address", "podman exec other nc -w1 db.shop.weave.local 80")
	targets := map[string]string{"db": "10.40.0.77", "web": a.addressesOf("web.shop.weave.local.")[0].String()}
	for _, addr := range targets {
		a.failsWith("timed out", "podman exec other nc -w1 "+addr+" 80")
	}
	a.podman("network connect shop other")
	for name, addr := range targets {
		a.awaitPrints(name, "podman exec other nc -w2 "+addr+" 80")
	}
	ipv6 := a.podman("inspect -f {{.NetworkSettings.Networks.shop.GlobalIPv6Address}} db")
	a.awaitPrints("db", "podman exec other nc -w2 "+ipv6+" 80")

	t.Log("the remaining network provides the default route and the resolver")
	a.podman("network disconnect blog other")
	require.Empty(t, a.report().Bridge.Missing)
	a.awaitPrints("web", "podman exec other nc -w2 web 80")
	a.failsWith("refused", "podman exec other nc -w60 10.0.0.2 80") // the host b has responded

	t.Log("an internal network has names, but no default route")
	a.podman("network create --driver weave --internal -o socket=" + a.socket() + " vault")
	a.podman("run -d --network vault --name safe" + greeter + "safe")
	a.awaitPrints("safe", "podman exec safe nc -w2 safe.vault.weave.local 80")
	a.failsWith("unreachable", "podman exec safe nc -w2 10.0.0.2 80")
}

func testPodmanPod(t *testing.T, a, b *host) {
	t.Log("a pod is a backend of a service")
	a.run("sh", "-c", "podman pod create --name cart --network shop:service=app --infra-image busybox --infra-command 'sleep 1000'")
	a.podman("run -d --pod cart" + greeter + "cart")
	b.awaitPrints("cart", "docker exec web nc -w2 cart 80")
	b.awaitPrints("cart", "docker exec web nc -w2 "+b.service("app.shop.weave.local", 1)[0].Addrs[0].String()+" 80")
	a.awaitPrints("cart", "podman exec db nc -w2 app 80")

	t.Log("inspect finds the containers of both engines")
	inspect := func(h *host, name string) string {
		return h.run(weaverPath(t), "inspect", "--http-addr", h.socket(), name)
	}
	require.Contains(t, inspect(a, "cart"), "Service: app.shop.weave.local")
	require.Contains(t, inspect(b, "web"), "Interface: ethwe0, up")
	a.refuses("run the command there", "inspect", "web")

	t.Log("the default network, beside a bridge network that publishes a port")
	a.podman("network create --driver weave weave")
	a.podman("run -d --name front --network podman --network weave:ignore_ports=true,mac=02:00:00:00:00:42 -p 8080:80" + greeter + "front")
	require.Contains(t, a.podman("exec front ip link"), "02:00:00:00:00:42")
	a.awaitPrints("front", "podman exec front nc -w2 front.weave.local 80")
	a.podman("network connect blog front")
	b.hasNetwork()
	b.awaitPrints("front", "docker run --rm --network weave busybox nc -w2 front 80")
	b.awaitPrints("front", "docker run --rm --network host busybox nc -w2 10.0.0.1 8080")
}

func testPodmanRoutes(t *testing.T, a, b *host) {
	t.Log("a container in an internal network gets subnet routes only if it asks")
	const subnet = "192.168.7.0/24"
	b.run("sh", "-c", "docker network create --subnet "+subnet+" lan && docker run -d --network lan"+greeter+"lan")
	b.says("route", "add", "--network", "vault", subnet)
	a.podman("run -d --network vault:routes=subnets --name routed" + greeter + "routed")
	waitFor(t, func() bool { return strings.Contains(a.says("inspect", "routed"), "(gateway ") })
	require.Contains(t, a.says("inspect", "routed"), subnet+" via ")
	require.NotContains(t, a.says("inspect", "safe"), subnet)
}

func testPodmanRefusals(t *testing.T, a *host) {
	t.Log("refusals leave no attachment")
	before := a.ids()
	for flags, message := range map[string]string{
		"shop -p 8081:80":                      "does not publish ports",
		"shop --ip 10.41.0.1":                  "not in the subnet 10.40.0.0/24",
		"shop --ip 10.40.0.77":                 "10.40.0.77",
		"shop --mac-address 02:00:00:00:00:43": "MAC address",
		"shop:servce=app":                      "unknown option",
	} {
		a.failsWith(message, "podman run --rm --network "+flags+" busybox true")
	}
	require.Subset(t, before, a.ids())
	a.failsWith("rootless Podman is not supported", "_CONTAINERS_ROOTLESS_UID=1000 "+filepath.Join(a.docker.Dir, "podman/plugins/weave")+" create")
}

func testPodmanRules(t *testing.T, a *host) {
	t.Log("access rules come from the container's options, or else from its network's options")
	a.podman("network create --driver weave -o allow_from=none jail")
	a.podman("run -d --network jail:allow_from=job:80 --name cell" + greeter + "cell")
	a.podman("run -d --network jail --name closed" + greeter + "closed")
	a.run("podman", "run", "-d", "--network", "jail:allow_to=cell:80 closed:80", "--dns", officeServer, "--name", "job", "busybox", "sleep", "1000")
	a.awaitPrints("cell", "podman exec job nc -w2 cell 80")
	a.failsWith("timed out", "podman exec job nc -w1 closed 80")
	a.failsWith("NXDOMAIN", "podman exec job nslookup -type=a nas.office.example.")
	a.failsWith(`option allow_to: invalid rule "db:http"`, "podman run --rm --network jail:allow_to=db:http busybox true")

	t.Log("a bridge network is no way out")
	a.podman("network connect podman job")
	gateway := a.podman("inspect -f {{.NetworkSettings.Networks.podman.Gateway}} job")
	a.failsWith("timed out", "podman exec job nc -w1 "+gateway+" 80") // the host would refuse the connection
	a.podman("rm -f -t0 cell closed job")
}
