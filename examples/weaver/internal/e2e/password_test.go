package e2e

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh"
)

// securedHosts returns hosts without daemons, each of which has a password file and dials all others.
func securedHosts(t *testing.T, size int, passwords string, flags ...string) (members []*member) {
	l := labtest.New(t)
	underlay, err := l.Switch("underlay")
	require.NoError(t, err)
	all := []string{"10.99.0.1", "10.99.0.2", "10.99.0.3"}[:size]
	for i, address := range all {
		m := &member{host: addHost(t, l, address), peers: slices.Delete(slices.Clone(all), i, i+1)}
		m.args = append(m.args, "--name", fmt.Sprintf("02::%d", i+1), "--nickname", fmt.Sprint("host", i+1), "--ipalloc-init", "seed=02::1,02::2")
		m.args = append(m.args, flags...)
		if passwords != "" {
			m.args = append(m.args, "--password-file", m.writeFile("password", passwords))
		}
		_, err := underlay.Join(m.Host, netip.PrefixFrom(netip.MustParseAddr(address), 24))
		require.NoError(t, err)
		members = append(members, m)
	}
	return members
}

func (h *host) writeFile(name, text string) (path string) {
	path = filepath.Join(h.dir, name)
	require.NoError(h.t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// printed runs a command that must succeed, and returns its output.
func (h *host) printed(args ...string) string {
	h.t.Helper()
	stdout, stderr, code := h.weaver(args...)
	require.Zero(h.t, code, stdout+stderr)
	return stdout
}

// awaitHandshakes waits until the host has exactly one established connection of each given kind.
func (h *host) awaitHandshakes(want ...mesh.Security) {
	h.t.Helper()
	waitFor(h.t, func() bool {
		return slices.EqualFunc(h.report().Router.Connections, want, func(c mesh.ConnStatus, s mesh.Security) bool {
			return c.Security == s && c.State == "established"
		})
	})
}

// attachAndStream attaches a container to each of two hosts, and opens a TCP connection between them.
func attachAndStream(t *testing.T, a, b *member) *labtest.Stream {
	for i, m := range []*member{a, b} {
		m.container = m.host.container(fmt.Sprint("container", i))
		m.addr = m.attach(api.AttachRequest{NetNS: m.container.Path()}).Addresses[0]
	}
	return labtest.NewStream(t, a.container, b.container, b.addr.Addr())
}

func TestRevokeAndRotate(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	keyFile := filepath.Join(t.TempDir(), "operator.pem")
	public, stderr, code := run(t, exec.Command(weaverPath(t), "operator-key", keyFile))
	require.Zero(t, code, stderr)
	members := securedHosts(t, 3, "old\n", "--operator-key", public)
	a, b, stolen := members[0], members[1], members[2]
	for _, m := range members {
		m.run(weaverPath(t))
	}
	for _, m := range members {
		m.awaitHandshakes(mesh.SecurityPAKE, mesh.SecurityPAKE)
	}
	for _, command := range []string{"status", "check"} {
		out, _, _ := a.weaver(command)
		require.Contains(t, out, "the password is guessable", command)
	}
	stream := attachAndStream(t, a, b)
	// A daemon without containers exits if its password is refused soon after it has started.
	stolen.attach(api.AttachRequest{NetNS: stolen.host.container("stolen").Path()})
	var list string
	waitFor(t, func() bool { list = a.printed("peers", "list"); return !strings.Contains(list, "#") })
	require.Contains(t, list, b.printed("peers", "list", "--self"))

	_, stderr, code = a.weaver("peers", "revoke", "host3", "--key-file", keyFile, "--new-password-file", a.writeFile("same", "old\n"), "--identities", a.writeFile("all", list))
	require.Equal(t, 1, code)
	require.Contains(t, stderr, "already has this password")

	// The rotation fails, because it would leave host2 out. The revocation is in effect all the same.
	newPassword := a.writeFile("new", "nëw\n")
	onlySelf := a.writeFile("one", a.printed("peers", "list", "--self"))
	stdout, stderr, code := a.weaver("peers", "revoke", "host3", "--key-file", keyFile, "--new-password-file", newPassword, "--identities", onlySelf)
	require.Equal(t, 1, code)
	require.Contains(t, stdout, "revoke: done")
	require.Regexp(t, "the host is revoked, but .*would cut off 02:00:00:00:00:02.*run: weaver password rotate .*--new-password-file="+newPassword, stderr)
	stolen.awaitHandshakes()

	for _, m := range members {
		m.run(weaverPath(t))
	}
	for _, m := range members[:2] {
		waitFor(t, func() bool {
			return slices.ContainsFunc(m.report().Router.Ended, func(e mesh.EndedStatus) bool { return strings.Contains(e.Reason, "peer is revoked") })
		})
		m.awaitHandshakes(mesh.SecurityPAKE)
	}

	stdout = a.printed("peers", "revoke", "02::3", "--key-file", keyFile, "--new-password-file", newPassword, "--identities", a.writeFile("all", list))
	require.Contains(t, stdout, "remove: done")
	for m, want := range map[*member]string{a: "nëw\n", b: "nëw\n", stolen: "old\n"} {
		text, err := os.ReadFile(filepath.Join(m.dir, "password"))
		require.NoError(t, err)
		require.Equal(t, want, string(text))
	}
	stream.GoOn()

	a.printed("peers", "restore", "02::3", "--key-file", keyFile)
	stolen.writeFile("password", "nëw\n")
	stolen.awaitHandshakes(mesh.SecurityPAKE, mesh.SecurityPAKE)
}

// TestRotationNamesAbsentLeaf rotates the password while a leaf without addresses is off.
func TestRotationNamesAbsentLeaf(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	keyFile := filepath.Join(t.TempDir(), "operator.pem")
	public, stderr, code := run(t, exec.Command(weaverPath(t), "operator-key", keyFile))
	require.Zero(t, code, stderr)

	members := securedHosts(t, 3, "old\n", "--operator-key", public)
	a, b, laptop := members[0], members[1], members[2]
	laptop.args = append(laptop.args, "--leaf")
	lists := func(text string) bool { return strings.Contains(a.printed("peers", "list"), text) }
	const away = "02:00:00:00:00:03 (host3): offline since"
	visit := func() {
		daemon := laptop.start(laptop.peers...)
		waitFor(t, func() bool { return lists("  host3") })
		end(t, daemon, syscall.SIGTERM)
		waitFor(t, func() bool { return lists("# " + away) })
	}

	server := a.start()
	visit()

	t.Log("a restarted daemon remembers the leaf, and tells a host that has never seen it")
	end(t, server, syscall.SIGTERM)
	a.start()
	b.start(b.peers...)
	b.awaitHandshakes(mesh.SecurityPAKE)
	require.Regexp(t, `host3 +offline`, b.printed("password", "status"))

	identities := b.writeFile("identities", b.printed("peers", "list"))
	rotate := []string{"password", "rotate", "--key-file", keyFile, "--new-password-file", b.writeFile("new", "new\n"), "--identities", identities}
	_, stderr, _ = b.weaver(rotate...)
	require.Contains(t, stderr, "would cut off "+away)

	t.Log("a forced rotation or a removal ends the record")
	require.Contains(t, b.printed(append(rotate, "--force")...), "will be cut off: "+away)
	require.False(t, lists("host3"))

	laptop.writeFile("password", "new\n")
	visit()
	b.printed("rmpeer", "host3")
	require.False(t, lists("host3"))
}

// TestRemoveAbsentHostWithoutARange removes a host from a cluster that allocates no addresses.
func TestRemoveAbsentHostWithoutARange(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	members := securedHosts(t, 2, "old\n", "--ipalloc-range=")
	a, b := members[0], members[1]
	lists := func(text string) bool { return strings.Contains(a.printed("peers", "list"), text) }

	a.start()
	daemon := b.start(b.peers...)
	waitFor(t, func() bool { return lists("  host2") })
	end(t, daemon, syscall.SIGTERM)
	waitFor(t, func() bool { return lists("(host2): offline since") })

	a.printed("rmpeer", "host2")
	require.False(t, lists("host2"))
}

// TestPasswordFileAsOnePassword checks that a file with several lines connects in both directions to a peer that
// takes the whole file as one password, as Weave Net does.
func TestPasswordFileAsOnePassword(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	const text = "0123456789abcdef0123\nghijklmnopqrstuvwxyz\n"
	members := securedHosts(t, 2, "", "--mode", "bridge", "--no-discovery")
	lines, whole := members[0], members[1]
	lines.args = append(lines.args, "--password-file", lines.writeFile("password", text))
	whole.args = append(whole.args, "--password", strings.TrimSpace(text))

	for _, dials := range []struct{ lines, whole []string }{
		{lines: []string{"10.99.0.2"}},
		{whole: []string{"10.99.0.1"}},
	} {
		lines.peers, whole.peers = dials.lines, dials.whole
		lines.run(weaverPath(t))
		whole.run(weaverPath(t))
		lines.awaitHandshakes(mesh.SecurityPAKE)
	}
}

func TestTurningEncryptionOn(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	members := securedHosts(t, 2, "", "--mode", "bridge")
	a, b := members[0], members[1]
	a.run(weaverPath(t))
	b.run(weaverPath(t))
	stream := attachAndStream(t, a, b)
	for _, step := range []struct {
		m    *member
		min  string
		want mesh.Security
	}{{a, "none", mesh.SecurityNone}, {b, "none", mesh.SecurityPAKE}, {a, "pake", mesh.SecurityPAKE}} {
		step.m.args = append(step.m.args, "--password-file", step.m.writeFile("password", "secret\n"), "--min-security", step.min)
		step.m.run(weaverPath(t))
		step.m.awaitHandshakes(step.want)
		stream.GoOn()
	}
}
