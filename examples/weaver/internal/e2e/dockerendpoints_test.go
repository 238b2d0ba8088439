//go:build docker

package e2e

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/docker"
)

// sleeper is the image and command of a container that runs until it is stopped, and then exits at once.
const sleeper = " --stop-signal KILL busybox sleep 1000"

func (h *host) sh(line string) string {
	h.t.Helper()
	return h.run("sh", "-ec", line)
}

// isolatedNetwork creates a Docker network for the isolated network of the same name.
func (h *host) isolatedNetwork(name string, flags ...string) {
	h.t.Helper()
	h.sh(fmt.Sprintf("docker network create -d weavemesh --ipam-driver weavemesh --ipam-opt network=%s %s %[1]s", name, strings.Join(flags, " ")))
}

// dockerAddresses returns the IPv4 and IPv6 address of containers that have one network.
func (h *host) dockerAddresses(containers ...string) map[string]string {
	h.t.Helper()
	const format = "{{range .NetworkSettings.Networks}}{{.IPAddress}} {{.GlobalIPv6Address}}{{end}}"
	addrs := map[string]string{}
	for i, line := range strings.Split(h.run("docker", append([]string{"inspect", "-f", format}, containers...)...), "\n") {
		addrs[containers[i]] = strings.TrimSpace(line)
	}
	return addrs
}

// TestDockerEndpoints checks the addresses, routes and interfaces of containers. The three engines tell the driver
// different things, and call it at different times.
func TestDockerEndpoints(t *testing.T) {
	t.Parallel()
	for _, g := range []docker.Generation{docker.Old, docker.Previous, docker.Current} {
		t.Run(string(g), func(t *testing.T) {
			t.Parallel()
			h := withEngines(t, g, 1)[0]
			resetAfterTest(t, h)
			daemon := h.start("--ipv6")
			h.hasNetwork()
			h.isolatedNetwork("shop", "--ipv6")
			h.isolatedNetwork("solo", "--internal")
			h.sh("docker run -d --name job --network shop" + sleeper)
			h.sh("docker run -d --name db --network shop --restart always" + sleeper)
			h.sh("docker run -d --name app --network shop --restart always" + sleeper)
			h.sh("docker run -d --name alone --network solo --restart always" + sleeper)
			before := h.dockerAddresses("job", "db", "app", "alone")

			testDockerMulticast(h)
			testDockerOptions(h)
			testCopiedMAC(h)
			checkExemptions := testEndpointExemptions(h, g)

			t.Log("a new container gets an unused address, and a restarted or recreated container gets its own")
			h.sh("docker rm -f job")
			h.sh("docker run -d --name new --network shop" + sleeper)
			requireUnused(t, before, h.dockerAddresses("new"))
			h.sh("docker rm -f new; docker restart app")
			h.sh("docker run -d --name job --network shop" + sleeper)
			require.Equal(t, before, h.dockerAddresses("job", "db", "app", "alone"))

			t.Log("Docker and the daemon restart, as in a reboot")
			h.stop(daemon, syscall.SIGTERM)
			require.NoError(t, h.docker.StopEngine(syscall.SIGTERM))
			h.start("--ipv6")
			require.NoError(t, h.docker.StartEngine(t.Context()))
			require.Equal(t, before["alone"], h.dockerAddresses("alone")["alone"])
			if after := h.dockerAddresses("db", "app"); g == docker.Current {
				require.Equal(t, map[string]string{"db": before["db"], "app": before["app"]}, after)
			} else {
				requireUnused(t, before, after)
			}
			h.reaches("app", "db")
			checkExemptions()
		})
	}
}

// requireUnused checks that containers have an address of each family, which no other container had before.
func requireUnused(t *testing.T, before, after map[string]string) {
	t.Helper()
	for name, addrs := range after {
		require.Len(t, strings.Fields(addrs), 2, name)
		for other, old := range before {
			for _, addr := range strings.Fields(addrs) {
				require.False(t, other != name && strings.Contains(" "+old+" ", " "+addr+" "), "%s has the address %s of %s", name, addr, other)
			}
		}
	}
}

// testDockerMulticast checks which network carries the multicast of a container's first process.
func testDockerMulticast(h *host) {
	h.isolatedNetwork("back", "--internal", "-o com.docker.network.container_iface_prefix=back")
	h.isolatedNetwork("front", "--internal", "-o com.docker.network.container_iface_prefix=front")
	h.isolatedNetwork("video", "--internal", "-o com.docker.network.container_iface_prefix=video", "-o works.weave.multicast")
	h.isolatedNetwork("admin", "--internal", "-o works.weave.multicast=false")
	const route = "ip route get 239.1.1.1"
	h.sh("docker create --name many --network front busybox " + route + "; docker network connect back many; docker network connect admin many")
	require.Contains(h.t, h.sh("docker start -a many"), "dev back0", "the first name wins")
	require.Contains(h.t, h.sh("docker network connect video many; docker start -a many; docker rm many"), "dev video0", "the option wins")

	h.sh("docker run -d --name mover --network front" + sleeper)
	waitFor(h.t, func() bool { return len(h.addressesOf("mover.front.weave.local.")) > 0 })
	left := address(h, "mover")
	require.Contains(h.t, h.sh("docker network connect back mover; docker exec mover "+route), "dev front0", "a running container keeps its route")
	h.sh("docker network disconnect front mover")
	h.awaitPrints("back0", "docker exec mover "+route+" | grep -o back0")
	hosts := h.sh("docker exec mover cat /etc/hosts")
	require.NotContains(h.t, hosts, "::ffff:")
	require.NotContains(h.t, hosts, left+"\t")
	h.sh("docker rm -f mover")
}

// testDockerOptions checks that each option has its effect, or a warning.
func testDockerOptions(h *host) {
	h.isolatedNetwork("tuned", "-o com.docker.network.container_iface_prefix=eth", "-o com.docker.network.driver.mtu=1200", "-o com.docker.network.bridge.enable_icc=false")
	first := h.sh(`docker run --rm --network tuned --hostname node1 busybox sh -c 'awk "\$2 == \"node1\" {print \$1}" /etc/hosts; ip -o -4 addr show dev eth0'`)
	own, eth0, _ := strings.Cut(first, "\n")
	require.Contains(h.t, eth0, "inet "+own+"/24", "/etc/hosts has the plain address of eth0, which is on the overlay")
	h.awaitWarning("Docker network tuned: the option com.docker.network.driver.mtu=1200 has no effect")
	h.awaitWarning(`Docker network tuned: the option "com.docker.network.bridge.enable_icc" has no effect`)

	const ifname = " --driver-opt com.docker.network.endpoint.ifname="
	h.sh("docker network connect" + ifname + "data0 back job; docker network connect" + ifname + "public --driver-opt colour=red front job")
	h.sh("docker exec job ip link show data0")
	h.awaitWarning(`container job on Docker network front: its interface is called public0 instead of "public"`)
	h.awaitWarning(`container job on Docker network front: the option "colour" has no effect`)
	h.sh("docker network disconnect back job; docker network disconnect front job; docker network rm tuned")
	waitFor(h.t, func() bool { return len(h.report().NetworkWarnings) == 0 })
}

// testCopiedMAC creates containers with the MAC address of db, as a program does that copies the output of `docker inspect`.
func testCopiedMAC(h *host) {
	const read = " cat /sys/class/net/ethwe0/address"
	copied := h.sh("docker exec db" + read)
	h.sh("docker run -d --name copy --network shop --mac-address " + copied + sleeper)
	h.reaches("copy", "db")
	h.reaches("app", "db")
	var own [4]byte
	_, err := fmt.Sscanf(address(h, "copy"), "%d.%d.%d.%d", &own[0], &own[1], &own[2], &own[3])
	require.NoError(h.t, err)
	require.Equal(h.t, fmt.Sprintf("02:77:%02x:%02x:%02x:%02x", own[0], own[1], own[2], own[3]), h.sh("docker exec copy"+read))

	h.sh("docker rm -f copy; docker run -d --name moved --network weave --mac-address " + copied + sleeper)
	waitFor(h.t, func() bool { return !strings.HasPrefix(h.sh("docker exec moved"+read), "02:77:0a:") })
	h.sh("docker rm -f moved")
}
