//go:build docker

package e2e

import (
	"fmt"
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/docker"
)

// A poser is a container with NET_ADMIN that pings a neighbour from addresses that it was not given.
type poser struct {
	h         *host
	exec      string // the command line that runs a program in the container
	neighbour string
}

// ping returns a command line that prints "passed" or "dropped".
func (p poser) ping(from string) string {
	const script = `%s sh -c 'ip addr replace %s/32 dev lo && if ping -c1 -W1 -I %[2]s %s > /dev/null; then echo passed; else echo dropped; fi'`
	return fmt.Sprintf(script, p.exec, from, p.neighbour)
}

func (p poser) passes(from ...string) {
	p.h.t.Helper()
	for _, addr := range from {
		p.h.awaitPrints("passed", p.ping(addr))
	}
}

func (p poser) isDropped(from string) {
	p.h.t.Helper()
	p.h.awaitPrints("0", p.exec+" ping -c1 -W1 "+p.neighbour+" > /dev/null; echo $?") // its own address works
	require.Equal(p.h.t, "dropped", p.h.sh(p.ping(from)), p.exec)
}

// testEndpointExemptions starts containers with the driver's options. It returns a function that checks them again.
func testEndpointExemptions(h *host, g docker.Generation) (check func()) {
	const run = "docker run -d --cap-add NET_ADMIN --restart always "
	h.isolatedNetwork("edge", "--internal", "--subnet 10.41.0.0/24")
	h.sh(run + "--name peer --network edge --ip 10.41.0.100" + sleeper)
	h.sh(run + "--name floater --network 'name=edge,driver-opt=overweave.allow-address=10.41.0.200 10.41.0.208/28'" + sleeper)
	h.sh(run + "--name router --network solo" + sleeper)
	h.sh("docker network disconnect solo router; docker network connect --driver-opt overweave.router=true edge router")
	in := func(name string) poser { return poser{h, "docker exec " + name, "10.41.0.100"} }

	h.failsWith("write overweave.router or overweave.allow-address", "docker run --rm --network name=edge,driver-opt=overweave.allow-adress=10.41.0.9 busybox true")
	h.failsWith("is ambiguous", "docker run --rm --network name=edge,driver-opt=overweave.allow-address=10.41.0.9/24 busybox true")
	h.failsWith("cannot have access rules", "docker run --rm --label overweave.allow-from=none --network name=edge,driver-opt=overweave.router=true busybox true")

	h.sh("docker run -d --cap-add NET_ADMIN --name labelled --network edge --label overweave.router=true --label overweave.allow-address=10.41.0.202" + sleeper)
	in("labelled").isDropped("10.41.0.202")
	h.awaitWarning("container labelled on Docker network edge: the labels")
	h.sh("docker rm -f labelled")
	waitFor(h.t, func() bool { return len(h.report().NetworkWarnings) == 0 })

	if g == docker.Current {
		const project = `{services: {vip: {image: busybox, command: sleep 1000, stop_signal: KILL, container_name: vip, cap_add: [NET_ADMIN],
			networks: {edge: {driver_opts: {overweave.allow-address: "10.41.0.203,10.41.0.204"}}}}}, networks: {edge: {external: true}}}`
		h.sh("echo '" + strings.Join(strings.Fields(project), " ") + "' | " + docker.Compose + " -p vip -f - up -d")
		in("vip").passes("10.41.0.204")
		h.sh("docker rm -f vip")
	}

	check = func() {
		in("floater").passes("10.41.0.200", "10.41.0.209")
		in("floater").isDropped("10.41.0.201")
		in("router").passes("10.41.0.205")
	}
	check()
	return check
}

// testProxyExemptions starts a container with the proxy's labels, and containers from its image. It returns a function
// that checks the first container again.
func testProxyExemptions(h *host, neighbour string) (check func()) {
	const run = " run -d --cap-add NET_ADMIN --stop-signal KILL "
	const proxied = "docker " + viaProxy + run
	in := func(name string) poser { return poser{h, "docker exec " + name, neighbour} }

	h.sh(proxied + "--name floater --restart always --label overweave.allow-address=10.33.0.1 busybox sleep 1000")
	h.sh(proxied + "--name router --label overweave.router=true busybox sleep 1000")
	in("router").passes("10.33.0.2")
	h.failsWith("write overweave.router", proxied+"--label overweave.routr=true busybox true")

	h.t.Log("the labels of an image do not count, with or without the proxy")
	h.sh("docker commit router committed")
	bind := h.sh("docker inspect -f '{{index .HostConfig.Binds 0}}' router")
	h.sh(proxied + "--name heir --label overweave.allow-address=10.33.0.3 committed")
	h.sh("docker" + run + "--name behind -v " + bind + " committed")
	in("heir").passes("10.33.0.3")
	in("heir").isDropped("10.33.0.4")
	in("behind").isDropped("10.33.0.5")

	h.t.Log("an image does not choose an address")
	h.sh("docker commit -c 'ENV WEAVE_CIDR=10.33.0.1/12' router greedy")
	h.failsWith("an image may not choose the address 10.33.0.1/12", proxied+"greedy")
	h.sh("docker rm -f router heir behind; docker rmi committed greedy")

	check = func() {
		in("floater").passes("10.33.0.1")
		in("floater").isDropped("10.33.0.6")
	}
	check()
	return check
}

func testPodmanExemptions(a *host) {
	const run = "podman run -d --cap-add NET_ADMIN,NET_RAW "
	in := func(name string) poser { return poser{a, "podman exec " + name, "10.40.0.77"} }

	a.t.Log("a container sends only from the addresses that are declared for it")
	a.sh(run + "--name floater --network 'shop:allow_address=10.40.0.200 10.40.0.208/28' busybox sleep 1000")
	a.sh(run + "--name router --network shop:router=true busybox sleep 1000")
	in("floater").passes("10.40.0.200", "10.40.0.209")
	in("floater").isDropped("10.40.0.201")
	in("router").passes("10.40.0.202")

	a.t.Log("the options end with the container's connection to the network")
	a.sh("podman network disconnect shop router; podman network connect shop router")
	in("router").isDropped("10.40.0.203")
	a.podman("rm -f -t0 floater router")
}
