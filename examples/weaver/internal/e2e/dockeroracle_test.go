//go:build docker

package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/host/namespace"
	"github.com/overweave/overweave/internal/lab/docker"
	"github.com/overweave/overweave/internal/lab/labtest"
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

// project is one run of the Compose file. The services far and twin are on the host a, and all others on b.
type project struct {
	name, file string
	a, b       *host
}

func (p project) compose(h *host, args ...string) {
	file := filepath.Join(h.dir, p.name+".yaml")
	require.NoError(h.t, os.WriteFile(file, []byte(p.file), 0o644))
	h.run(docker.Compose, append([]string{"-f", file, "-p", p.name}, args...)...)
}

// docker runs a Docker command on the host b. "P" followed by "-" or "_" stands for the project's name.
func (p project) docker(command string) { p.b.run("docker", strings.Fields(p.expand(command))...) }

func (p project) expand(text string) string {
	return strings.NewReplacer("P-", p.name+"-", "P_", p.name+"_").Replace(text)
}

func (p project) shorten(name string) string {
	return strings.TrimPrefix(strings.TrimPrefix(strings.TrimPrefix(name, "/"), p.name+"-"), p.name+"_")
}

// inspected is a part of the output of docker inspect.
type inspected struct {
	ID, Name        string
	State           struct{ Health struct{ Status string } }
	NetworkSettings struct {
		SandboxKey string
		Networks   map[string]struct{ IPAddress string }
	}
}

// containers returns the project's containers by their short names, such as db-1.
func (p project) containers() map[string]inspected {
	all := map[string]inspected{}
	for _, h := range slices.Compact([]*host{p.a, p.b}) {
		var list []inspected
		require.NoError(h.t, json.Unmarshal([]byte(h.run("sh", "-c", "docker inspect $(docker ps -aq --filter name="+p.name+"-)")), &list))
		for _, c := range list {
			all[p.shorten(c.Name)] = c
		}
	}
	return all
}

// oracleNames are looked up in every state, also with each network's name appended.
var oracleNames = strings.Fields(`db DB dbhost dbhost.example.org db.example.com database pool both twin app side extra sidecar
	P-db-1 P-twin-1 P-app-1 P-app-2 P-renamed P-job P-sidecar-1`)

// denyNames runs the upstream DNS server of a container, which answers every query with NXDOMAIN. Without
// an upstream, older engines would let the queries for unknown names time out.
func denyNames(t *testing.T, ns *namespace.Handle) (conn net.PacketConn) {
	require.NoError(t, ns.Do(func() (err error) { conn, err = net.ListenPacket("udp", "127.0.0.1:53"); return err }))
	go func() {
		for msg := make([]byte, 1500); ; {
			n, from, err := conn.ReadFrom(msg)
			if err != nil {
				return
			}
			msg[2], msg[3] = msg[2]|0x80, 0x83 // a response, recursion available, NXDOMAIN
			_, _ = conn.WriteTo(msg[:n], from)
		}
	}()
	return conn
}

// observe returns the answers that an observer gets, by question. It replaces each address with its
// container and network, a virtual address with the backends that get its connections, and a name from a
// reverse lookup with its first label. The results of two projects are therefore comparable.
func (p project) observe(h *host, observer string, containers map[string]inspected) map[string]string {
	ns, err := namespace.Open(h.docker.Resolve(strings.TrimPrefix(containers[observer].NetworkSettings.SandboxKey, "/var")))
	require.NoError(h.t, err)
	defer ns.Close()
	defer denyNames(h.t, ns).Close()
	resolver := net.Resolver{PreferGo: true, Dial: func(_ context.Context, network, _ string) (conn net.Conn, err error) {
		err = ns.Do(func() (err error) { conn, err = net.Dial(network, "127.0.0.11:53"); return err })
		return conn, err
	}}
	questions, endpoints, answers := map[string]string{}, map[string]string{}, map[string]string{}
	for _, name := range oracleNames {
		questions[name] = p.expand(name)
	}
	for name, c := range containers {
		questions["ID of "+name] = c.ID[:12]
		for network, e := range c.NetworkSettings.Networks {
			if e.IPAddress != "" {
				endpoints[e.IPAddress] = name + "/" + p.shorten(network)
			}
		}
	}
	for addr, endpoint := range endpoints {
		names, _ := resolver.LookupAddr(h.t.Context(), addr) // an error is an empty answer
		label, _, _ := strings.Cut(strings.Join(names, " "), ".")
		answers["PTR of "+endpoint] = p.shorten(label)
	}
	backends := map[netip.Addr][]netip.Addr{}
	for _, s := range h.report().Services {
		for _, addr := range s.Addrs {
			backends[addr] = s.Backends
		}
	}
	for question, name := range questions {
		for _, network := range []string{"", ".P_front", ".P_back"} {
			addrs, _ := resolver.LookupNetIP(h.t.Context(), "ip4", name+p.expand(network)+".") // likewise
			if len(addrs) == 1 {
				if list, virtual := backends[addrs[0].Unmap()]; virtual {
					addrs = list
				}
			}
			var found []string
			for _, addr := range addrs {
				endpoint, known := endpoints[addr.Unmap().String()]
				if !known {
					endpoint = addr.String()
				}
				found = append(found, endpoint)
			}
			slices.Sort(found)
			answers[question+network] = strings.Join(found, " ")
		}
	}
	maps.DeleteFunc(answers, func(_, answer string) bool { return answer == "" })
	return answers
}

// TestDockerOracle runs a Compose project on a plain bridge network of one host, and again spread over two
// hosts. In every state, the second must resolve all names like the first, except for the deliberate
// differences that docs/reference/docker.md lists.
func TestDockerOracle(t *testing.T) {
	t.Parallel()
	eachEngine(t, 2, func(t *testing.T, hosts []*host) {
		if err := docker.ComposeMissing(); err != nil {
			labtest.Unavailable(t, err)
		}
		a, b := hosts[0], hosts[1]
		resetAfterTest(t, a, b)
		a.start("10.0.0.2", "--mode", "bridge")
		daemon := b.start("10.0.0.1", "--mode", "bridge")
		plain, spread := project{"plain", oracleServices + plainNetworks, a, a}, project{"spread", oracleServices + spreadNetworks, a, b}

		deliberate := map[string]string{} // the answers of the spread project that differ
		differs := func(name, network, answer string) {
			deliberate[name], deliberate[name+".P_"+network] = answer, answer
		}
		step := func(state, health string, change func(p project)) {
			t.Helper()
			var containers [2]map[string]inspected
			change(plain)
			change(spread)
			for i, p := range []project{plain, spread} {
				waitFor(t, func() bool {
					containers[i] = p.containers()
					return health == "" || containers[i]["db-1"].State.Health.Status == health
				})
			}
			want := plain.observe(a, "far-1", containers[0])
			require.Equal(t, "twin-1/front", want["twin"], "Docker's own answer")
			maps.Copy(want, deliberate)
			maps.DeleteFunc(want, func(_, answer string) bool { return answer == "" })
			for observer, h := range map[string]*host{"far-1": a, "near-1": b} {
				got := spread.observe(h, observer, containers[1])
				for end := time.Now().Add(waitAtMost); !maps.Equal(want, got) && time.Now().Before(end); time.Sleep(lookEvery) {
					got = spread.observe(h, observer, containers[1])
				}
				require.Equal(t, want, got, "state %q, seen from %s", state, observer)
			}
		}
		run := func(command string) func(project) { return func(p project) { p.docker(command) } }

		differs("side", "front", "db-1/front") // Docker knows no services
		step("starting", "starting", func(p project) {
			p.compose(p.b, "up", "-d", "db", "sidecar", "app", "near")
			p.compose(p.a, "up", "-d", "twin", "far")
		})
		virtual := a.service("app.two.weave.local", 1)[0].Addrs[0]
		require.True(t, netip.MustParsePrefix("10.44.7.0/27").Contains(virtual), "%s is outside the ip_range", virtual)
		step("healthy", "healthy", run("exec P-db-1 touch /tmp/ok"))
		step("paused", "", run("pause P-db-1"))
		step("resumed", "", run("unpause P-db-1"))
		differs("pool", "front", "twin-1/front") // a healthy container has that name too
		step("unhealthy", "unhealthy", run("exec P-db-1 rm /tmp/ok"))
		clear(deliberate)
		differs("side", "front", "db-1/front")
		step("recovered", "healthy", run("exec P-db-1 touch /tmp/ok"))
		step("scaled", "", func(p project) { p.compose(p.b, "up", "-d", "--no-recreate", "--scale", "app=2", "app") })
		step("one-off", "", func(p project) { p.compose(p.b, "run", "-d", "--name", p.expand("P-job"), "app") })
		step("reloading", "", run("kill --signal HUP P-app-2"))
		for _, signal := range []string{"RTMIN+3", "INT"} {
			differs("app", "back", "app-1/back") // a stopping backend gets no new connections
			step("stopping with "+signal, "", run("kill --signal "+signal+" P-app-2"))
			clear(deliberate)
			differs("side", "front", "db-1/front")
			step("restarted", "", run("restart --time 0 P-app-2"))
		}
		step("renamed", "", run("rename P-app-2 P-renamed"))
		differs("side", "back", "db-1/back")
		step("connected", "", run("network connect --alias extra P_back P-db-1"))
		clear(deliberate)
		step("daemon restarted", "", func(p project) {
			if p == spread {
				b.stop(daemon, syscall.SIGKILL)
			}
			p.docker("kill P-sidecar-1")
			if p == spread {
				b.start("10.0.0.1", "--mode", "bridge")
			}
		})
		step("disconnected", "", run("network disconnect P_front P-db-1"))
		step("stopped", "", run("kill P-db-1 P-renamed"))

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
