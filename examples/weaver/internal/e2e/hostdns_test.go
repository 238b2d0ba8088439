package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// resolvedHost is a host with the real systemd-resolved and dbus-daemon. These programs, their clients and
// the daemon see the directories etc and run of the test as /etc and /run, so they cannot reach the
// machine's bus.
type resolvedHost struct {
	*host
	*resolvedSystem
	bus      *lab.Cmd
	resolved *lab.Cmd
}

// resolvedSystem runs the programs of a Debian system with systemd-resolved in a network namespace.
type resolvedSystem struct {
	test  *testing.T
	netns *lab.Namespace
	root  string // the system's files
	files string // the parent of etc and run
}

const (
	// hostUpstream is the resolver of a resolvedHost. It answers every query for an IPv4 address with outsideServer.
	hostUpstream = "127.0.0.99"
	stubOnly     = "nameserver 127.0.0.53\n"
)

func newResolvedSystem(t *testing.T, netns *lab.Namespace) *resolvedSystem {
	root := labtest.RequirePath(t, toolbox.Resolved(), "root")
	s := &resolvedSystem{test: t, netns: netns, root: root, files: labtest.TempDir(t)}
	for name, text := range map[string]string{
		// All accounts have the ID 0, because a user namespace may have no other ID.
		"etc/passwd":        "root:x:0:0::/:/bin/sh\nsystemd-resolve:x:0:0::/:/bin/sh\nsystemd-network:x:0:0::/:/bin/sh\n",
		"etc/group":         "root:x:0:\n",
		"etc/machine-id":    "0123456789abcdef0123456789abcdef\n",
		"etc/resolv.conf":   stubOnly,
		"etc/nsswitch.conf": "hosts: files dns\n",
		"run/systemd/.keep": "",
		"run/dbus/.keep":    "",
	} {
		s.write(name, text)
	}
	return s
}

func newResolvedHost(t *testing.T) *resolvedHost {
	labtest.Heavy(t)
	h := &resolvedHost{host: newHost(t)}
	h.resolvedSystem = newResolvedSystem(t, h.Namespace)
	// The daemon runs with the machine's root directory, because its program is there.
	h.write("weaver", fmt.Sprintf(`#!/bin/sh
			export DBUS_SYSTEM_BUS_ADDRESS=unix:path=%[1]s/run/dbus/system_bus_socket
			exec unshare --mount sh -ec 'mount -n --bind %[1]s/run /run; mount -n --bind %[1]s/etc /etc; exec "$@"' sh %[2]q "$@"`,
		h.files, weaverPath(t)))
	h.configure("DNS=" + hostUpstream)
	h.program = filepath.Join(h.files, "weaver")
	require.NoError(t, os.Chmod(h.program, 0o755))
	h.args = append(slices.DeleteFunc(h.args, func(arg string) bool { return arg == "--no-dns" }),
		"--mode", "bridge", "--ipalloc-init", "consensus=1", "--log-level", "info")

	conn, err := h.ListenPacket("udp", hostUpstream+":53")
	require.NoError(t, err)
	t.Cleanup(func() { conn.Close() })
	go func() {
		_ = dns.ActivateAndServe(nil, conn, dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
			reply, q := new(dns.Msg).SetReply(query), query.Question[0]
			if q.Qtype == dns.TypeA {
				reply.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: q.Name, Rrtype: q.Qtype, Class: q.Qclass}, A: outsideServer.AsSlice()}}
			}
			_ = w.WriteMsg(reply)
		}))
	}()
	return h
}

func (s *resolvedSystem) write(name, text string) {
	path := filepath.Join(s.files, name)
	require.NoError(s.test, os.MkdirAll(filepath.Dir(path), 0o755))
	require.NoError(s.test, os.WriteFile(path, []byte(text), 0o644))
}

// configure replaces resolved.conf. The compiled-in fallback servers are never used.
func (s *resolvedSystem) configure(lines ...string) {
	s.write("etc/systemd/resolved.conf", "[Resolve]\nFallbackDNS=\n"+strings.Join(lines, "\n")+"\n")
}

// debian returns a command that runs a program of the Debian system, as the process that the command starts.
func (s *resolvedSystem) debian(ctx context.Context, line string) *lab.Cmd {
	// A read-only /sys tells systemd-networkd not to wait for udev.
	const enter = `mount -n --bind "$1/etc" "$0/etc"; mount -n --bind "$1/run" "$0/run"; mount -n --rbind /proc "$0/proc"; mount -n --rbind /dev "$0/dev"
		mkdir -p "$0/sys"; mount -n -t tmpfs -o ro sys "$0/sys"
		exec unshare --root "$0" /usr/bin/env -i PATH=/usr/bin:/usr/lib/systemd SYSTEMD_LOG_TARGET=console /bin/sh -c "exec $2"`
	return s.netns.Command(ctx, "unshare", "--mount", "--uts", "sh", "-ec", enter, s.root, s.files, line)
}

// output runs a program of the Debian system, and returns its output with single spaces between the words.
func (h *resolvedHost) output(line string) (string, error) {
	ctx, cancel := context.WithTimeout(h.t.Context(), waitAtMost)
	defer cancel()
	out, err := h.debian(ctx, line).CombinedOutput()
	return strings.Join(strings.Fields(string(out)), " "), err
}

func (h *resolvedHost) must(line string) string {
	h.t.Helper()
	out, err := h.output(line)
	require.NoError(h.t, err, "%s: %s", line, out)
	return out
}

// service starts a program of the Debian system, and waits until the command ready succeeds.
func (h *resolvedHost) service(line, ready string) *lab.Cmd {
	h.t.Helper()
	var log strings.Builder
	cmd := h.debian(h.t.Context(), line)
	cmd.Stderr = &log
	require.NoError(h.t, cmd.Start())
	h.t.Cleanup(func() {
		_ = cmd.Wait()
		if h.t.Failed() {
			h.t.Logf("%s:\n%s", line, &log)
		}
	})
	waitFor(h.t, func() bool { _, err := h.output(ready); return err == nil })
	return cmd
}

func (h *resolvedHost) startBus() {
	// Debian's configuration and policies apply, but dbus-daemon cannot change its user in a user namespace.
	config, err := os.ReadFile(filepath.Join(h.root, "usr/share/dbus-1/system.conf"))
	require.NoError(h.t, err)
	h.write("etc/bus.conf", strings.NewReplacer("<user>messagebus</user>", "", ">system.d<", ">/usr/share/dbus-1/system.d<").Replace(string(config)))
	h.bus = h.service("dbus-daemon --config-file /etc/bus.conf --nofork --nopidfile --nosyslog", "busctl list")
}

func (h *resolvedHost) startResolved() {
	h.resolved = h.service("systemd-resolved", "busctl call org.freedesktop.DBus / org.freedesktop.DBus GetNameOwner s org.freedesktop.resolve1")
}

// stopResolved also deletes the settings that systemd-resolved has saved for its next start. Otherwise
// names would resolve after a restart even if the daemon did nothing.
func (h *resolvedHost) stopResolved() {
	_ = h.resolved.Process.Kill() // it exits by itself if the bus does
	_ = h.resolved.Wait()
	require.NoError(h.t, os.RemoveAll(filepath.Join(h.files, "run/systemd/resolve/netif")))
}

// busClients returns the number of clients that have connected to the bus so far, not counting the busctl
// that it runs. The bus numbers its clients consecutively.
func (h *resolvedHost) busClients() (count int) {
	for name := range strings.FieldsSeq(h.must("busctl list --unique")) {
		if n, err := strconv.Atoi(strings.TrimPrefix(name, ":1.")); err == nil && strings.HasPrefix(name, ":") {
			count = max(count, n)
		}
	}
	return count
}

// attachWeb attaches a container with the name "web".
func (h *resolvedHost) attachWeb() []netip.Prefix {
	return h.attach(api.AttachRequest{NetNS: h.container("web").Path(), ID: "web", Names: []string{"web"}}).Addresses
}

// awaitText waits until the output of a program of the Debian system contains a text.
func (h *resolvedHost) awaitText(line, want string) {
	h.t.Helper()
	var out string
	defer func() {
		if h.t.Failed() {
			h.t.Logf("%s: got %q, want %q", line, out, want)
		}
	}()
	waitFor(h.t, func() bool { out, _ = h.output(line); return strings.Contains(out, want) })
}

// awaitProblem waits until the daemon reports the kind with a text, and no other problem of this feature.
// The zero kind stands for no problem.
func (h *resolvedHost) awaitProblem(kind problem.Kind, text string) {
	h.t.Helper()
	waitFor(h.t, func() bool {
		list := slices.DeleteFunc(h.report().Problems, func(p problem.Problem) bool { return !strings.HasPrefix(string(p.Code), "host-dns-") })
		if kind.Code == "" {
			return len(list) == 0
		}
		return len(list) == 1 && list[0].Code == kind.Code && strings.Contains(list[0].Text, text) && list[0].Remedy != ""
	})
}

// requireUnregistered checks that no interface has a server or a domain.
func (h *resolvedHost) requireUnregistered() {
	h.t.Helper()
	require.NotContains(h.t, h.must("resolvectl dns"), "10.")
	require.NotContains(h.t, h.must("resolvectl domain"), "arpa")
}

// TestHostDNS checks that the host resolves container names, whatever happens to systemd-resolved, to the
// bus and to the bridge.
func TestHostDNS(t *testing.T) {
	t.Parallel()
	h := newResolvedHost(t)
	h.startBus()
	h.startResolved()
	daemon := h.start("--host-dns", "--expose", "--ipv6")
	addrs := h.attachWeb()
	web := addrs[0].Addr().String()
	resolves := func() {
		t.Helper()
		h.awaitText("getent ahostsv4 web.weave.local", web+" STREAM web.weave.local")
		h.awaitProblem(problem.Kind{}, "")
	}
	resolves()
	require.Equal(t, addrs[1].Addr().String()+" web.weave.local", h.must("getent hosts web.weave.local"), "getent prefers IPv6")
	for _, p := range addrs {
		h.awaitText("getent hosts "+p.Addr().String(), " web.weave.local")
	}
	require.Contains(t, h.must("getent -s resolve ahostsv4 web.weave.local"), web)
	_, err := h.output("getent hosts missing.weave.local")
	require.Error(t, err)

	t.Log("other names do not pass through the daemon, and containers still resolve them via systemd-resolved")
	require.Contains(t, h.must("getent hosts host.example.com"), outsideServer.String())
	require.Zero(t, h.report().DNS.Server.Forwarded)
	own := h.report().Bridge.Addresses[0].Addr().String()
	require.Len(t, lookUpFrom(t, h.Namespace, own+":53", "container.example.com.").Answer, 1)
	require.EqualValues(t, 1, h.report().DNS.Server.Forwarded)

	t.Log("a DS query, which each server passes to the other, does not circulate")
	_, _ = h.output("resolvectl query --type=DS weave.local") // there is no such record
	require.Less(t, h.report().DNS.Server.Forwarded, uint64(20))

	t.Log("somebody reverts the link, or sets another server")
	h.must("resolvectl revert weave")
	resolves()
	h.must("resolvectl dns weave " + hostUpstream)
	resolves()

	t.Log("systemd-resolved restarts, with settings that our server does not support")
	h.stopResolved()
	h.awaitProblem(problems.HostDNSNoResolved, "systemd-resolved is not running")
	h.configure("DNS="+hostUpstream, "DNSSEC=yes", "DNSOverTLS=yes", "MulticastDNS=yes", "Domains=~.")
	h.startResolved()
	resolves()

	t.Log("the bus restarts")
	end(t, h.bus, syscall.SIGKILL)
	h.stopResolved()
	h.awaitProblem(problems.HostDNSNoResolved, "connect to the system bus")
	h.startBus()
	h.startResolved()
	resolves()

	t.Log("the bridge is deleted, and the daemon creates it anew")
	require.NoError(t, h.Do(func() error { return device.RemoveBridge("weave") }))
	h.awaitText("resolvectl dns weave", own)
	resolves()

	t.Log("the daemon stops, but the bridge stays")
	require.NoError(t, daemon.Process.Signal(syscall.SIGTERM))
	<-h.ended
	require.Contains(t, h.devices(), "weave")
	h.requireUnregistered()
}

// TestHostDNSProblems provokes each reason why the host may not resolve container names, and applies its remedy.
func TestHostDNSProblems(t *testing.T) {
	t.Parallel()
	h := newResolvedHost(t)
	h.startBus()
	h.startResolved()
	h.fails("--host-dns needs the DNS server", "--host-dns", "--no-dns")
	h.start("--host-dns", "--dns-domain", "Corp.Internal", "--dns-listen-address", "0.0.0.0:5300", "--ipalloc-range", "10.32.0.0/17")
	web := h.attachWeb()[0].Addr().String()
	resolves := func() {
		t.Helper()
		h.awaitText("getent hosts web.corp.internal", web+" web.corp.internal")
		h.awaitProblem(problem.Kind{}, "")
	}
	weaver := func(args ...string) {
		t.Helper()
		_, stderr, code := h.weaver(args...)
		require.Zero(t, code, stderr)
	}

	h.awaitProblem(problems.HostDNSNoAddress, "corp.internal")
	weaver("expose", "10.32.1.1/17")
	resolves()
	weaver("expose", "10.32.1.2/17")
	weaver("hide", "10.32.1.1/17")
	h.awaitText("resolvectl dns weave", "10.32.1.2:5300")
	resolves()
	weaver("hide", "10.32.1.2/17")
	h.awaitProblem(problems.HostDNSNoAddress, "")
	h.requireUnregistered()

	t.Log("an address in a named network is enough, and the settings move when the bridge gets an address")
	weaver("network", "create", "blue")
	weaver("network", "expose", "blue")
	resolves()
	weaver("expose", "10.32.1.3/17")
	h.awaitText("resolvectl dns weave", "10.32.1.3:5300")
	require.Equal(t, 1, strings.Count(h.must("resolvectl dns"), ":5300"))

	t.Log("the host's programs use another resolver")
	h.write("etc/resolv.conf", "nameserver 192.0.2.53\n")
	h.must("resolvectl revert weave") // spares the wait for the periodic check
	h.awaitProblem(problems.HostDNSBypassed, "/etc/resolv.conf")
	h.write("etc/resolv.conf", stubOnly)
	resolves()

	t.Log("the host depends on the fallback servers of systemd-resolved")
	h.stopResolved()
	h.configure("FallbackDNS=" + hostUpstream)
	h.startResolved()
	h.awaitProblem(problems.HostDNSFallback, "")
	require.Contains(t, h.must("getent hosts host.example.com"), outsideServer.String())
	h.must("resolvectl dns weave 10.32.1.3") // as if left over from a daemon that was killed
	waitFor(t, func() bool { return !strings.Contains(h.must("resolvectl dns"), "10.") })
	h.stopResolved()
	h.configure("FallbackDNS="+hostUpstream, "DNS="+hostUpstream)
	h.startResolved()
	resolves()

	t.Log("systemd-networkd manages the bridge, which it tells systemd-resolved in a state file")
	var bridge device.Link
	require.NoError(t, h.Do(func() (err error) { bridge, err = device.Lookup("weave"); return err }))
	h.stopResolved()
	h.write(fmt.Sprint("run/systemd/netif/links/", bridge.Index), "ADMIN_STATE=configured\nOPER_STATE=routable\n")
	h.startResolved()
	h.awaitProblem(problems.HostDNSFailed, "is managed")
}

// TestHostDNSLeavesOthersAlone checks that the daemon does not use the bus without --host-dns, and that it
// does not configure a systemd-resolved in another network namespace, where its interface index means
// another device.
func TestHostDNSLeavesOthersAlone(t *testing.T) {
	t.Parallel()
	h := newResolvedHost(t)
	h.startBus()
	h.startResolved()
	before := h.busClients()
	h.start("--expose")
	h.attachWeb()
	h.awaitExposed()
	require.Equal(t, before+1, h.busClients(), "only busctl has connected")

	guest := &resolvedHost{host: newHost(t)}
	guest.program, guest.args = h.program, slices.DeleteFunc(guest.args, func(arg string) bool { return arg == "--no-dns" })
	guest.start("--mode", "bridge", "--ipalloc-init", "consensus=1", "--host-dns", "--expose")
	guest.awaitExposed()
	guest.awaitProblem(problems.HostDNSNoResolved, "does not run in the daemon's namespaces")
	require.Equal(t, before+3, h.busClients())
	h.requireUnregistered()
}
