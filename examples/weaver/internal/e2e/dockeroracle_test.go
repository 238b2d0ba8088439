//go:build docker

package e2e

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/docker"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// oracleServices gives containers every kind of name that Docker has. The alias pool belongs to two
// services, and the alias both means a different service in each network. The first process of a
// container ignores signals, so a container stays in the state "stopping" for as long as the test needs.
const oracleServices = `
x-base: &base
  image: busybox
  command: sleep 1000
  dns: 127.0.0.1 # see denyNames
  stop_grace_period: 5m
x-observer: &observer
  <<: *base
  external_links: ["${COMPOSE_PROJECT_NAME}-db-1:database"]
  networks: {front: {}, back: {}}
services:
  far: *observer
  near: *observer
  twin:
    <<: *base
    networks: {front: {aliases: [pool]}}
  db:
    <<: *base
    hostname: dbhost
    domainname: example.org
    healthcheck: {test: [CMD, test, -e, /tmp/ok], interval: 1s, retries: 1, start_period: 1h}
    networks: {front: {aliases: [pool, both, db.example.com]}}
  sidecar:
    image: busybox
    command: sleep 1000
    network_mode: service:db
    labels: {overweave.service: side}
  app:
    <<: *base
    labels: {overweave.service: app}
    stop_signal: SIGRTMIN+3
    networks: {back: {aliases: [both]}}
`

const plainNetworks = `
networks: {front: {}, back: {}}
`

// spreadNetworks has isolated networks whose names sort in the opposite order to their Docker networks.
const spreadNetworks = `
networks:
  front:
    driver: weavemesh
    ipam: {driver: weavemesh, options: {network: one}}
  back:
    driver: weavemesh
    ipam:
      driver: weavemesh
      options: {network: two}
      config: [{subnet: 10.44.0.0/20, ip_range: 10.44.7.0/27}]
`

func (p project) compose(h *host, args ...string) {
	file := filepath.Join(h.dir, p.name+".yaml")
	require.NoError(h.t, os.WriteFile(file, []byte(p.file), 0o644))
	h.run(docker.Compose, append([]string{"-f", file, "-p", p.name}, args...)...)
}

// TestDockerOracle runs a Compose project on a plain bridge network of one host, and again spread over two
// hosts. In every state, the second must resolve all names like the first, except for the deliberate
// differences that docs/reference/docker.md lists.
func TestDockerOracle(t *testing.T) {
	t.Parallel()
	eachEngine(t, 2, func(t *testing.T, hosts []*host) {
		labtest.RequirePath(t, toolbox.Compose())
		a, b := hosts[0], hosts[1]
		resetAfterTest(t, a, b)
		a.start("10.0.0.2", "--mode", "bridge")
		daemon := b.start("10.0.0.1", "--mode", "bridge")
		plain, spread := project{"docker", "plain", oracleServices + plainNetworks, a, a}, project{"docker", "spread", oracleServices + spreadNetworks, a, b}

		deliberate := map[string]string{}
		o := oracle{t, plain, spread, map[string]*host{"far-1": a, "near-1": b}, deliberate}
		step := o.step
		differs := func(name, network, answer string) {
			deliberate[name], deliberate[name+".P_"+network] = answer, answer
		}
		run := func(command string) func(project) { return func(p project) { p.command(command) } }

		differs("side", "front", "db-1/front") // Docker knows no services
		step("starting", "starting", func(p project) {
			p.compose(p.b, "up", "-d", "db", "sidecar", "app", "near")
			p.compose(p.a, "up", "-d", "twin", "far")
		})
		virtual := a.service("app.two.weave.local", 1)[0].Addrs[0]
		require.True(t, netip.MustParsePrefix("10.44.7.0/27").Contains(virtual), "%s is outside the ip_range", virtual)
		step("healthy", "healthy", run("exec P-db-1 touch /tmp/ok"))
		o.enter("paused")
		o.enter("resumed")
		differs("pool", "front", "twin-1/front") // a healthy container has that name too
		step("unhealthy", "unhealthy", run("exec P-db-1 rm /tmp/ok"))
		clear(deliberate)
		differs("side", "front", "db-1/front")
		step("recovered", "healthy", run("exec P-db-1 touch /tmp/ok"))
		step("scaled", "", func(p project) { p.compose(p.b, "up", "-d", "--no-recreate", "--scale", "app=2", "app") })
		step("one-off", "", func(p project) { p.compose(p.b, "run", "-d", "--name", p.expand("P-job"), "app") })
		o.enter("reloading")
		for _, signal := range []string{"RTMIN+3", "INT"} {
			differs("app", "back", "app-1/back") // a stopping backend gets no new connections
			step("stopping with "+signal, "", run("kill --signal "+signal+" P-app-2"))
			clear(deliberate)
			differs("side", "front", "db-1/front")
			o.enter("restarted")
		}
		o.enter("renamed")
		differs("side", "back", "db-1/back")
		o.enter("connected")
		clear(deliberate)
		step("daemon restarted", "", func(p project) {
			if p == spread {
				b.stop(daemon, syscall.SIGKILL)
			}
			p.command("kill P-sidecar-1")
			if p == spread {
				b.start("10.0.0.1", "--mode", "bridge")
			}
		})
		o.enter("disconnected")
		o.enter("stopped")

		requireNoSharing(t, a, b)
	})
}

// requireNoSharing checks that no second Docker network silently joins the isolated network of spread_front.
func requireNoSharing(t *testing.T, a, b *host) {
	create := func(name, isolated string) []string {
		return strings.Fields(fmt.Sprintf("network create -d weavemesh --ipam-driver weavemesh --ipam-opt network=%s %s", isolated, name))
	}
	out, err := a.docker.Command(t.Context(), "docker", create("second", "ONE")...).CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(out), "the Docker network spread_front already uses the isolated network one")
	a.run("docker", create("here", "three")...)
	b.run("docker", create("there", "three")...)
	waitFor(t, func() bool { return len(a.report().NetworkWarnings) == 1 })
	require.Contains(t, a.report().NetworkWarnings[0], "Docker networks here, there on ")
	b.run("docker", "network", "rm", "there")
	b.run("docker", create("here", "three")...)
	waitFor(t, func() bool { return len(a.report().NetworkWarnings) == 0 })
}
