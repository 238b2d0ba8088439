//go:build docker

package e2e

import (
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/docker/wait"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/docker"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// viaProxy is the option of the command docker for the API proxy.
const viaProxy = "-H=unix:///var/run/weave/weave.sock"

// startProxy starts a daemon with a proxy for Docker's API.
func (h *host) startProxy(args ...string) *lab.Cmd {
	h.t.Helper()
	if err := wait.CheckStatic(); err != nil {
		labtest.Unavailable(h.t, err)
	}
	daemon := h.start(append([]string{"--proxy"}, args...)...)
	waitFor(h.t, func() bool { return h.docker.Command(h.t.Context(), "docker", viaProxy, "version").Run() == nil })
	return daemon
}

// overlayAddress returns the address of a container's interface on the overlay.
func (h *host) overlayAddress(container string) netip.Addr {
	h.t.Helper()
	fields := strings.Fields(h.in(container, "ip", "-4", "-o", "addr", "show", "ethwe"))
	require.Greater(h.t, len(fields), 3)
	return netip.MustParsePrefix(fields[3]).Addr()
}

// TestDockerProxyFirstProcess checks what the first process of a container finds, and the streams of Docker's clients.
func TestDockerProxyFirstProcess(t *testing.T) {
	t.Parallel()
	eachEngine(t, 1, func(t *testing.T, hosts []*host) {
		h := hosts[0]
		h.startProxy("--rewrite-inspect")
		for _, user := range []string{"root", "nobody"} {
			out := h.run("docker", viaProxy, "run", "--rm", "--name", "first", "--user", user, "--add-host", "static:10.9.9.9", "busybox", "sh", "-c",
				"ip -4 -o addr show ethwe | cut -d' ' -f7 | cut -d/ -f1; hostname -i; hostname -f; ip route | grep -c 224.0.0.0; grep -c static /etc/hosts; nslookup -type=a first.weave.local >/dev/null && echo resolved")
			lines := strings.Fields(out)
			require.Len(t, lines, 6, out)
			require.Equal(t, lines[0], lines[1], "the host name has the address on the overlay")
			require.Equal(t, []string{"first.weave.local", "1", "1", "resolved"}, lines[2:])
		}

		h.run("docker", "run", "-d", "--name", "beside", "busybox", "sleep", "1000")
		require.Equal(t, "fine", h.run("docker", viaProxy, "exec", "beside", "echo", "fine"))
		h.run("docker", viaProxy, "run", "-d", "--name", "web", "--env", "WEAVE_CIDR=10.2.1.7/24 net:10.33.5.0/24", "busybox", "sh", "-c", "echo one; while sleep 1; do echo two; done")
		require.Contains(t, h.in("web", "ip", "addr", "show", "ethwe"), "10.2.1.7/24")
		require.Contains(t, h.in("web", "ip", "addr", "show", "ethwe"), "inet 10.33.5.")
		require.Equal(t, "10.2.1.7 "+strings.TrimSpace(h.in("web", "cat", "/sys/class/net/ethwe/address")),
			h.run("docker", viaProxy, "inspect", "--format", "{{.NetworkSettings.IPAddress}} {{.NetworkSettings.MacAddress}}", "web"))

		require.Error(t, h.docker.Command(t.Context(), "docker", "exec", "web", "touch", "/w/w").Run(), "the program is not writable")

		versions := []string{"1.24", "1.41"}
		if strings.Contains(t.Name(), string(docker.Current)) {
			versions = []string{"1.40", "1.44", "1.52"}
		}
		for _, version := range versions {
			shell := func(script string) string {
				return h.run("sh", "-c", "export DOCKER_API_VERSION="+version+" DOCKER_HOST=unix:///var/run/weave/weave.sock; cd "+h.dir+"; "+script)
			}
			require.Equal(t, "hello", shell("echo hello | docker run --rm -i busybox sh -c 'sleep 0.2; cat'"), version)
			require.Equal(t, "5000000", shell("head -c 5000000 /dev/zero | docker exec -i web wc -c"), version)
			require.Equal(t, "one\ntwo", shell("docker logs -f web | head -n2"), version)
			require.Equal(t, "copied", shell("echo copied > f && docker cp f web:/tmp/f && docker cp web:/tmp/f g && cat g"), version)
		}
		// without RUN, for which BuildKit needs a runc with seccomp
		require.Equal(t, "built", h.run("sh", "-c", `cd `+h.dir+` && mkdir context && echo built > context/f && printf 'FROM busybox\nCOPY f /x\n' > context/Dockerfile && `+
			`DOCKER_BUILDKIT=1 docker `+viaProxy+` build -q -t x context >/dev/null && docker run --rm x cat /x`))

		out, err := h.docker.Command(t.Context(), "docker", viaProxy, "run", "--rm", "--env", "WEAVE_CIDR=net:10.99.0.0/24", "busybox", "true").CombinedOutput()
		require.Error(t, err)
		require.Contains(t, string(out), "out of bounds")
		out, err = h.docker.Command(t.Context(), "docker", viaProxy, "run", "--rm", "busybox", "nothing").CombinedOutput()
		require.Error(t, err)
		require.Contains(t, string(out), `exec: "nothing": executable file not found in $PATH`)
		for _, apart := range [][]string{{"--network", "host"}, {"--env", "WEAVE_CIDR=none"}} {
			out := h.run("docker", append(append([]string{viaProxy, "run", "--rm"}, apart...), "busybox", "ls", "/sys/class/net")...)
			require.NotContains(t, strings.Fields(out), "ethwe")
		}
	})
}

// TestDockerProxyRestarts checks that containers keep their address and name whatever is restarted.
func TestDockerProxyRestarts(t *testing.T) {
	t.Parallel()
	eachEngine(t, 1, func(t *testing.T, hosts []*host) {
		h := hosts[0]
		daemon := h.startProxy()
		h.run("docker", viaProxy, "run", "-d", "--name", "low", "busybox", "sleep", "1000")
		h.run("docker", viaProxy, "run", "-d", "--name", "web", "--restart", "always", "busybox", "sleep", "1000")
		h.run("docker", viaProxy, "run", "-d", "--name", "quick", "--restart", "always", "busybox", "sh", "-c", "trap exit TERM; while sleep 0.1; do :; done")
		addrs := map[string]netip.Addr{"web": h.overlayAddress("web"), "quick": h.overlayAddress("quick")}
		h.run("docker", "rm", "-f", "low")
		checkExemptions := testProxyExemptions(h, addrs["web"].String())
		same := func(what string) {
			t.Helper()
			for name, addr := range addrs {
				waitFor(t, func() bool {
					out, err := h.docker.Command(t.Context(), "docker", "exec", name, "ip", "-4", "-o", "addr", "show", "ethwe").Output()
					return err == nil && strings.Contains(string(out), "inet")
				})
				require.Equal(t, addr, h.overlayAddress(name), "%s: %s", name, what)
			}
			h.hasNames("floater.weave.local.", "quick.weave.local.", "web.weave.local.")
		}
		h.run("docker", viaProxy, "restart", "-t0", "web")
		same("restart through the proxy")
		h.run("docker", "restart", "-t0", "web")
		same("restart beside the proxy")

		pid := h.run("docker", "inspect", "--format", "{{.State.Pid}}", "web")
		h.run("kill", "-9", pid)
		waitFor(t, func() bool { return h.run("docker", "inspect", "--format", "{{.State.Pid}}", "web") != pid })
		same("restart by the policy")

		h.stop(daemon, syscall.SIGKILL)
		daemon = h.startProxy()
		same("restart of the daemon")

		require.NoError(t, h.docker.StopEngine(syscall.SIGTERM))
		require.NoError(t, h.docker.StartEngine(t.Context()))
		same("restart of Docker") // quick ends 10 s before web, which ignores SIGTERM

		h.stop(daemon, syscall.SIGTERM)
		h.run("docker", "restart", "-t0", "web")
		h.startProxy()
		same("restart without a daemon")
		checkExemptions()
	})
}

// TestDockerProxyOptions launches a daemon that leaves out what it can, with further addresses for the proxy.
func TestDockerProxyOptions(t *testing.T) {
	t.Parallel()
	h := withEngines(t, docker.Current, 1)[0]
	const tcp = "tcp://127.0.0.1:12345"
	h.startProxy("-H", "unix:///run/other.sock", "-H", tcp, "--allow-open-proxy", "--no-default-ipalloc", "--no-rewrite-hosts", "--without-dns", "--no-multicast-route")
	require.NotContains(t, h.run("docker", "-H=unix:///run/other.sock", "run", "--rm", "busybox", "ls", "/sys/class/net"), "ethwe")
	out := h.run("docker", "-H="+tcp, "run", "--rm", "--env", "WEAVE_CIDR=", "--name", "apart", "busybox", "sh", "-c",
		"ip -4 -o addr show ethwe; ip route; hostname -i; cat /etc/resolv.conf")
	require.Contains(t, out, "inet 10.32.")
	require.NotContains(t, out, "224.0.0.0")
	require.Contains(t, out, "\n172.17.")
	require.NotContains(t, out, "nameserver 172.17.0.1")
	require.Empty(t, h.names())
	require.Equal(t, tcp+"\nunix:///run/other.sock", strings.TrimSpace(h.weaveNet("/proxyaddrs")))
}

// TestDockerProxyBesideNameServer starts another name server, which gets the address that the proxy gives to containers.
func TestDockerProxyBesideNameServer(t *testing.T) {
	t.Parallel()
	h := withEngines(t, docker.Current, 1)[0]
	h.startProxy()
	warns := func() bool {
		return slices.ContainsFunc(h.report().Problems, func(p problem.Problem) bool {
			return p.Code == problem.DNSNotListening && strings.Contains(p.Text, "Docker proxy")
		})
	}
	waitFor(t, func() bool { return !warns() })

	socket, err := h.ListenPacket("udp4", ":53")
	require.NoError(t, err)
	other := &dns.Server{PacketConn: socket, Handler: dns.NewServeMux()} // it refuses every query
	go func() { _ = other.ActivateAndServe() }()
	waitFor(t, warns)

	require.NoError(t, other.Shutdown())
	waitFor(t, func() bool { return !warns() })
}

// weaveNet returns an answer of the HTTP API of Weave Net.
func (h *host) weaveNet(path string) string {
	h.t.Helper()
	text, err := h.client().WeaveNet(h.t.Context(), "GET", path)
	require.NoError(h.t, err)
	return text
}

// TestDockerWeaveCommand is the workflow of Weave Net: weave launch, eval $(weave env), docker run.
func TestDockerWeaveCommand(t *testing.T) {
	t.Parallel()
	eachEngine(t, 1, func(t *testing.T, hosts []*host) {
		h := hosts[0]
		if err := wait.CheckStatic(); err != nil {
			labtest.Unavailable(t, err)
		}
		require.NoError(t, os.Symlink(weaverPath(t), filepath.Join(h.dir, "weave")))
		shell := func(script string) string {
			return h.run("sh", "-c", "export WEAVE_DIR="+h.dir+"/files PATH="+h.dir+":$PATH; "+script)
		}
		require.Regexp(t, `^[0-9a-f]{64}$`, shell("weave launch --plugin --proxy"))
		defer shell("weave reset --force")
		shell("eval $(weave env); docker run -d --name web busybox sleep 1000; docker run -d --name db busybox sleep 1000")
		h.reaches("web", "db")
		require.Equal(t, h.overlayAddress("db").String(), shell("weave dns-lookup db"))
		require.Contains(t, shell("weave ps web"), h.overlayAddress("web").String()+"/12")
		require.Contains(t, shell("docker $(weave config) run --rm busybox ls /sys/class/net"), "ethwe")

		h.run("docker", "run", "-d", "--name", "late", "-h", "late.weave.local", "busybox", "sleep", "1000")
		require.Equal(t, shell("weave attach late"), h.overlayAddress("late").String())
		h.reaches("web", "late.weave.local")
		h.run("docker", "run", "-d", "--name", "floater", "--cap-add", "NET_ADMIN", "busybox", "sleep", "1000")
		shell("weave attach --allow-address 10.33.0.1 floater")
		floater := poser{h, "docker exec floater", h.overlayAddress("web").String()}
		floater.passes("10.33.0.1")
		floater.isDropped("10.33.0.2")
		shell("weave attach --router floater")
		floater.passes("10.33.0.3")
		h.run("docker", "run", "-d", "--name", "hosts", "busybox", "sleep", "1000")
		shell("weave attach --rewrite-hosts --add-host static:10.9.9.9 hosts")
		require.Regexp(t, `10.9.9.9\s+static`, h.in("hosts", "cat", "/etc/hosts"))

		// As with Weave Net, a network without options is a subnet of the default network.
		shell("docker network create -d weavemesh --ipam-driver weavemesh plain")
		shell("docker run --rm --network plain busybox ping -c1 " + h.overlayAddress("web").String() + " && docker network rm plain")

		shell("weave stop")
		require.NotContains(t, h.run("docker", "network", "ls"), "weavemesh")
		require.Error(t, h.docker.Command(t.Context(), "test", "-e", "/run/docker/plugins/weavemesh.sock").Run(), "Docker would wait for it")
		h.reaches("web", h.overlayAddress("late").String())
		shell("weave launch --plugin")
		h.hasNetwork()
		shell("weave reset --force")
		require.NotContains(t, h.run("docker", "network", "ls"), "weavemesh")
	})
}

// TestDockerProxyWaits checks a container that ends while it waits for an address.
func TestDockerProxyWaits(t *testing.T) {
	t.Parallel()
	h := withEngines(t, docker.Old, 1)[0]
	h.startProxy("--ipalloc-init", "consensus=2") // there is no second peer
	h.run("docker", viaProxy, "create", "--name", "web", "busybox", "true")
	started := h.docker.Command(t.Context(), "docker", viaProxy, "start", "web")
	require.NoError(t, started.Start())
	waitFor(t, func() bool { return len(h.report().IPAM.PendingAllocates) == 1 })
	h.run("docker", "kill", "web")
	require.Error(t, started.Wait(), "the client hears of it")
	waitFor(t, func() bool { return len(h.report().IPAM.PendingAllocates) == 0 && len(h.report().Attachments) == 0 })
}
