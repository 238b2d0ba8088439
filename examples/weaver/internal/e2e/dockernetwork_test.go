//go:build docker

package e2e

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// resolver is the address of Docker's bridge, at which containers reach the DNS server of their host.
const resolver = "172.17.0.1"

// shopFile is a compose file that is the same on each host.
const shopFile = `
services:
  web: &service
    image: busybox
    command: sleep 1000
    networks: [weave]
    sysctls: {net.ipv4.icmp_echo_ignore_broadcasts: 0}
  db: *service
networks:
  weave: {external: true}
`

// TestDockerServices runs each service of a compose file on a host of its own. They find each other by name and by multicast.
//
//	a: web --- [weave] === [weave] --- db :b
func TestDockerServices(t *testing.T) {
	t.Parallel()
	eachEngine(t, 2, func(t *testing.T, hosts []*host) {
		a, b := hosts[0], hosts[1]
		resetAfterTest(t, a, b)
		a.start("10.0.0.2", "--flow-records")
		b.start("10.0.0.1", "--flow-records")
		up := func(h *host, service string) {
			h.hasNetwork()
			file := filepath.Join(h.dir, "compose.yaml")
			require.NoError(t, os.WriteFile(file, []byte(shopFile), 0o644))
			h.run("docker-compose", "-f", file, "-p", "shop", "up", "-d", service)
		}
		up(a, "web")
		up(b, "db")
		a.reaches("shop_web_1", "db")
		b.reaches("shop_db_1", "web")
		b.reaches("shop_db_1", "web.weave.local")
		waitFor(t, func() bool {
			out, _, _ := a.weaver("flows", "--json", "--from", "shop/web", "--to", "shop/db")
			return strings.Contains(out, `"name":"shop_web_1","compose":"shop/web"`) && strings.Contains(out, `"name":"shop_db_1","compose":"shop/db"`)
		})

		db := strings.Fields(b.in("shop_db_1", "hostname", "-i"))[0]
		waitFor(t, func() bool { // each container in the group answers, web itself, too
			out, _ := a.docker.Command(t.Context(), "docker", "exec", "shop_web_1", "ping", "-c2", "-W2", "224.0.0.1").Output()
			return strings.Contains(string(out), "from "+db+":")
		})
		testDockerGuide(t, a, b)
	})
}

// TestDockerNetwork is the life of a network and its containers on one host.
func TestDockerNetwork(t *testing.T) {
	t.Parallel()
	eachEngine(t, 1, func(t *testing.T, hosts []*host) {
		h := hosts[0]
		daemon := h.start()
		h.hasNetwork()
		h.run("docker", "network", "prune", "--force")
		h.hasNetwork()
		create := func(args ...string) string {
			return h.run("docker", append([]string{"network", "create", "--driver", "weavemesh", "--ipam-driver", "weavemesh", "--opt", "default-network"}, args...)...)
		}
		create("--subnet", "10.40.0.0/16", "--ip-range", "10.40.3.0/24", "--aux-address", "printer=10.40.3.1", "own")
		create("--subnet", "10.41.0.0/16", "--opt", "works.weave.multicast", "many")
		for _, refused := range []struct{ says, flag, value string }{
			{"not in the overlay's address range", "--subnet", "10.99.0.0/16"},
			{"unrecognized value", "--opt", "works.weave.multicast=maybe"},
			{"invalid value", "--opt", "com.docker.network.container_iface_prefix=a/b"},
		} {
			out, err := h.docker.Command(t.Context(), "docker", "network", "create", "--driver", "weavemesh", "--ipam-driver", "weavemesh", refused.flag, refused.value, "bad").CombinedOutput()
			require.Error(t, err)
			require.Contains(t, string(out), refused.says)
		}

		run := func(name string, args ...string) {
			h.run("docker", append(append([]string{"run", "-d", "--name", name}, args...), "busybox", "sleep", "1000")...)
		}
		run("fixed", "--network", "own", "--ip", "10.40.0.7", "--mac-address", "0a:01:02:03:04:05")
		run("any", "--network", "own", "--hostname", "host.weave.local", "--dns", resolver)
		run("multi", "--network", "many")
		require.Contains(t, h.in("fixed", "ip", "addr", "show", "ethwe0"), "0a:01:02:03:04:05")
		require.Contains(t, h.in("fixed", "ip", "addr", "show", "ethwe0"), "10.40.0.7/16")
		require.NotContains(t, h.in("fixed", "ip", "route"), "224.0.0.0/4")
		require.Contains(t, h.in("multi", "ip", "route"), "224.0.0.0/4 dev ethwe0")
		h.reaches("any", "fixed")
		waitFor(t, func() bool { s := h.report().Shortcut; return s == nil || s.Active }) // Docker's rules leave the overlay alone
		h.refusesProcess(h.run("docker", "inspect", "--format", "{{.State.Pid}}", "any"))
		out, err := h.docker.Command(t.Context(), "docker", "run", "--network", "own", "--ip", "10.40.0.7", "busybox", "true").CombinedOutput()
		require.Error(t, err, "two containers with one address")
		require.Contains(t, string(out), "already in use")

		require.Empty(t, h.report().NetworkWarnings, "the networks have chosen the default network")
		_, _, findings := h.findings()
		require.Contains(t, findings, "subnet 10.41.0.0/16 is not isolated")

		names := []string{"any.weave.local.", "fixed.weave.local.", "host.weave.local.", "multi.weave.local."}
		h.hasNames(names...)
		h.run("docker", "rename", "multi", "renamed")
		h.hasNames(append(names[:3:3], "renamed.weave.local.")...)
		h.run("docker", "rename", "renamed", "multi")
		h.hasNames(names...)
		any := address(h, "any")
		require.True(t, strings.HasPrefix(any, "10.40.3."), any)

		for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
			h.stop(daemon, signal)
			daemon = h.start()
			h.hasNames(names...)
		}
		require.Equal(t, any, address(h, "any"))
		h.reaches("any", "fixed")

		h.stop(daemon, syscall.SIGTERM)
		retries := h.pluginRetries()
		h.run("docker", "kill", "any", "fixed", "multi") // their addresses are released although no daemon runs
		h.run("docker", "rm", "any", "fixed", "multi")
		require.Equal(t, retries, h.pluginRetries(), "Docker waits 47 seconds for each container without an answer")
		h.start("--ipalloc-grace", "1s")
		h.run("docker", "network", "rm", "own", "many")
		waitFor(t, func() bool { return h.report().IPAM.ActiveIPs == 0 && len(h.report().Attachments) == 0 })
		require.Empty(t, h.names())
	})
}

// refusesProcess looks up a container at the engine of another host, where it has the process ID of a container of this one.
func (h *host) refusesProcess(pid string) {
	h.t.Helper()
	var l net.Listener
	require.NoError(h.t, h.Do(func() (err error) { l, err = net.Listen("tcp", "127.0.0.1:0"); return err }))
	defer l.Close()
	go http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Api-Version", "1.44")
		fmt.Fprintf(w, `{"Id":"%064d","State":{"Running":true,"Pid":%s}}`, 1, pid)
	}))
	attach := h.docker.Command(h.t.Context(), weaverPath(h.t), "attach", "far", "--http-addr", h.socket())
	attach.Env = append(attach.Env, "DOCKER_HOST=tcp://"+l.Addr().String())
	out, err := attach.CombinedOutput()
	require.Error(h.t, err, string(out))
}

// address returns the address of a container on its network of the overlay.
func address(h *host, container string) string {
	h.t.Helper()
	return h.run("docker", "inspect", "--format", "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}", container)
}

// hasNames waits until exactly these names are registered.
func (h *host) hasNames(want ...string) {
	h.t.Helper()
	var names []string
	waitFor(h.t, func() bool {
		names = nil
		for _, line := range h.names() {
			names = append(names, strings.Fields(line)[0])
		}
		return fmt.Sprint(names) == fmt.Sprint(want)
	})
}
