//go:build docker

package e2e

import (
	"context"
	"encoding/json"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/namespace"
)

// An oracle compares the names in a project on the overlay with the names in the same project on
// the engine's own bridge networks.
type oracle struct {
	t             *testing.T
	plain, spread project
	observers     map[string]*host  // containers of the spread project
	deliberate    map[string]string // the answers of the spread project that differ
}

// oracleChanges are the changes that the tests of both engines make, in their order. Each has the name of the state that it leads to.
var oracleChanges = []struct{ state, command string }{
	{"paused", "pause P-db-1"},
	{"resumed", "unpause P-db-1"},
	{"reloading", "kill --signal HUP P-app-2"},
	{"restarted", "restart --time 0 P-app-2"},
	{"renamed", "rename P-app-2 P-renamed"},
	{"connected", "network connect --alias extra P_back P-db-1"},
	{"disconnected", "network disconnect P_front P-db-1"},
	{"stopped", "kill P-db-1 P-renamed"},
}

// enter is like step for one of oracleChanges.
func (o oracle) enter(state string) {
	o.t.Helper()
	i := slices.IndexFunc(oracleChanges, func(c struct{ state, command string }) bool { return c.state == state })
	o.step(state, "", func(p project) { p.command(oracleChanges[i].command) })
}

// step changes both projects, waits until db has the health, if any, and compares the names.
func (o oracle) step(state, health string, change func(p project)) {
	o.t.Helper()
	var containers [2]map[string]inspected
	change(o.plain)
	change(o.spread)
	for i, p := range []project{o.plain, o.spread} {
		waitFor(o.t, func() bool {
			containers[i] = p.containers()
			return health == "" || containers[i]["db-1"].State.Health.Status == health
		})
	}
	want := o.plain.observe(o.plain.a, "far-1", containers[0])
	require.Equal(o.t, "twin-1/front", want["twin"], "the engine's own answer")
	for question, answer := range want {
		// Podman merges the addresses from all networks. The overlay uses the first network that has the name, as Docker does.
		if o.plain.engine == "podman" && strings.Contains(answer, "/back") {
			want[question] = strings.Join(slices.DeleteFunc(strings.Fields(answer), func(e string) bool { return strings.HasSuffix(e, "/front") }), " ")
		}
	}
	maps.Copy(want, o.deliberate)
	maps.DeleteFunc(want, func(_, answer string) bool { return answer == "" })
	for observer, h := range o.observers {
		got := o.spread.observe(h, observer, containers[1])
		for end := time.Now().Add(waitAtMost); !maps.Equal(want, got) && time.Now().Before(end); time.Sleep(lookEvery) {
			got = o.spread.observe(h, observer, containers[1])
		}
		require.Equal(o.t, want, got, "state %q, seen from %s", state, observer)
	}
}

// project is one set of containers. The services far and twin are on the host a, and all others on b.
type project struct {
	engine     string // the command: docker or podman
	name, file string // only Docker has a Compose file
	a, b       *host
}

// command runs a command of the engine on the host b. "P" followed by "-" or "_" stands for the project's name.
func (p project) command(command string) { p.b.run(p.engine, strings.Fields(p.expand(command))...) }

func (p project) expand(text string) string {
	return strings.NewReplacer("P-", p.name+"-", "P_", p.name+"_").Replace(text)
}

func (p project) shorten(name string) string {
	return strings.TrimPrefix(strings.TrimPrefix(strings.TrimPrefix(name, "/"), p.name+"-"), p.name+"_")
}

// inspected is a part of the output of the command inspect.
type inspected struct {
	ID, Name        string
	ResolvConfPath  string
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
		require.NoError(h.t, json.Unmarshal([]byte(h.run("sh", "-c", p.engine+" inspect $("+p.engine+" ps -aq --filter name="+p.name+"-)")), &list))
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
	server, suffixes := "127.0.0.11", []string{"", ".P_front", ".P_back"}
	if p.engine == "podman" { // its own server does not know names that end in a network's name
		conf, err := os.ReadFile(h.docker.Resolve(containers[observer].ResolvConfPath))
		require.NoError(h.t, err)
		words := strings.Fields(string(conf))
		server, suffixes = words[slices.Index(words, "nameserver")+1], suffixes[:1]
	}
	resolver := net.Resolver{PreferGo: true, Dial: func(_ context.Context, network, _ string) (conn net.Conn, err error) {
		err = ns.Do(func() (err error) { conn, err = net.Dial(network, server+":53"); return err })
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
		for _, network := range suffixes {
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
