//go:build docker

package e2e

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/lab/docker"
)

// TestDockerPublishesDNSPort runs a server in a container that publishes port 53. The container keeps the port
// over a reboot, although the daemon starts before Docker, and a new container can take the port later.
func TestDockerPublishesDNSPort(t *testing.T) {
	t.Parallel()
	for name, engine := range map[string]docker.Generation{"debian": docker.Old, "current": docker.Current} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			testDockerPublishesDNSPort(t, engine)
		})
	}
}

func testDockerPublishesDNSPort(t *testing.T, engine docker.Generation) {
	m := newMachines(t, engine)[0]
	require.NoError(t, os.WriteFile(m.Path("/etc/resolv.conf"), []byte("nameserver 192.0.2.254\n"), 0o644))
	if engine == docker.Current {
		// The lab has no docker-proxy for this engine. Without the proxy, dockerd binds the published ports itself.
		file := m.Path("/etc/docker/daemon.json")
		config, err := os.ReadFile(file)
		require.NoError(t, err)
		changed := strings.Replace(string(config), "{", `{"userland-proxy": false,`, 1)
		require.NoError(t, os.WriteFile(file, []byte(changed), 0o644))
	}

	m.boot()
	require.NoError(t, m.Import(m.context(), "resolver", "echo resolver >/tmp/index.html; exec httpd -f -p 53 -h /tmp"))
	require.NoError(t, m.Import(m.context(), "web", "echo web >/tmp/index.html; exec httpd -f -h /tmp"))

	var onAllAddresses bool
	publish := func(port string) {
		onAllAddresses = port == "53"
		m.sh(fmt.Sprintf("docker run -d --name resolver --restart always -p %s:53 -p %[1]s:53/udp resolver", port))
	}
	works := func() {
		t.Helper()
		require.Equal(t, "running", m.sh("docker inspect --format '{{.State.Status}}{{.State.Error}}' resolver"))
		m.await("docker run --rm --network host web timeout 2 wget -qO- http://192.0.2.1:53 | grep resolver")

		if onAllAddresses {
			m.await("docker run --rm web timeout 2 wget -qO- http://172.17.0.1:53 | grep resolver")
		} else {
			m.await("docker run --rm web timeout 2 nslookup -type=a web.weave.local 172.17.0.1")
		}

		// The overlay's names resolve in its Docker network, and at the host's overlay address.
		m.await("docker run --rm --network weave web timeout 2 wget -qO- http://web | grep web")
		exposed, _, _ := strings.Cut(m.sh("weaver expose"), "/")
		m.await("docker exec web timeout 2 nslookup -type=a web.weave.local " + exposed)

		for _, p := range m.report().Problems {
			// After some seconds, the daemon rightly warns that our web server answers no DNS queries.
			if onAllAddresses && p.Warning && p.Subject == "172.17.0.1" {
				continue
			}
			require.NotContains(t, []problem.Code{problem.DNSNotListening, problem.DNSPortNotShared}, p.Code)
		}
	}

	publish("53")
	m.sh("install -D Downloads/weaver /usr/local/bin/weaver")
	m.sh("umask 077; echo k7Qm2ZxW9cVb4NpL6tRy8HsD3fGj5AeU >weaver-password")
	m.sh("weaver install --password-file weaver-password --plugin")
	m.await("docker network inspect weave")
	m.sh("docker run -d --name web --restart always --network weave web")
	works()

	m.shutDown()
	m.boot()
	works()

	t.Log("a container that is created after the daemon has started")
	m.sh("docker rm --force resolver; systemctl restart weaver")
	publish("53")
	works()

	m.sh("docker rm --force resolver; systemctl restart weaver")
	publish("192.0.2.1:53")
	works()

	m.cutPower()
	m.boot()
	works()
}
