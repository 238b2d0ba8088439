//go:build docker

package e2e

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/docker"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// A week is the life of the README's two hosts. The container web runs on a, and db on b.
type week struct {
	t    *testing.T
	a, b *machine
}

// TestDockerSecondWeek takes the README's two hosts through everything that the guides describe for an
// installed host, while two containers keep reaching each other by name. At the end, nothing is left.
func TestDockerSecondWeek(t *testing.T) {
	t.Parallel()
	machines := newMachines(t, docker.Old, docker.Old)
	w := week{t: t, a: machines[0], b: machines[1]}

	var before []string
	for _, m := range machines {
		m.boot()
		require.NoError(t, m.Import(m.context(), "box", containerScript))
		before = append(before, m.snapshot())
	}

	w.install()
	w.followGuides()
	w.switchEncryptionOffAndOn()
	w.rotate()
	w.requireNoFailures()

	w.makeMistakes()
	w.replaceLeakedPassword()
	w.reboot()

	for i, m := range machines {
		m.sh("docker rm --force $(docker ps --all --quiet); weaver uninstall --purge")
		require.Equal(t, before[i], m.snapshot())
	}
}

// containerScript serves a page, and fetches the page of $OTHER without a pause. Once that has worked,
// it logs each failure.
const containerScript = `hostname >/tmp/index.html; httpd -h /tmp; get() { timeout 20 wget -qO /dev/null http://$OTHER; }; ` +
	`until get 2>/dev/null; do sleep 1; done; while :; do get || date; sleep 0.2; done`

// snapshot describes the files, devices, rules and Docker networks of a machine.
func (m *machine) snapshot() string {
	state := m.sh(`docker network ls --format '{{.Name}} {{.Driver}}'
		find /etc /usr/local/bin /usr/local/share /var/lib -path /var/lib/docker -prune -o -path /var/lib/containerd -prune -o -print | sort
		find /run -name '*weave*.sock' -o -name 'overweave*'
		ip -brief link | sed 's/[@ ].*//'; ip rule; ip -4 route show table all; ip xfrm policy 2>/dev/null || true`)

	rules, err := m.host.Command(m.context(), labtest.RequireTool(m.t, "nft", "nftables"), "--stateless", "list", "ruleset").Output()
	require.NoError(m.t, err)

	return state + "\n" + string(rules)
}

// both runs a command on each host in turn, and checks the containers after each.
func (w week) both(command string) {
	w.t.Helper()
	for _, m := range []*machine{w.a, w.b} {
		m.sh(command)
		w.requireReachable()
	}
}

const (
	fetchDB  = "docker exec web timeout 20 wget -qO- http://db"
	fetchWeb = "docker exec db timeout 20 wget -qO- http://web"
)

func (w week) requireReachable() {
	w.t.Helper()
	w.a.sh(fetchDB)
	w.b.sh(fetchWeb)
}

func (w week) awaitReachable() {
	w.t.Helper()
	w.a.await(fetchDB)
	w.b.await(fetchWeb)
}

func (w week) requireNoFailures() {
	w.t.Helper()
	require.Empty(w.t, w.a.sh("docker logs web"))
	require.Empty(w.t, w.b.sh("docker logs db"))
}

// share copies a file from the home directory of a to the home directory of b.
func (w week) share(name string) {
	text, err := os.ReadFile(w.a.Path("/root/" + name))
	require.NoError(w.t, err)
	require.NoError(w.t, os.WriteFile(w.b.Path("/root/"+name), text, 0o600))
}

// readmeCommand returns the README's "weaver install" for a host with the given peer.
func (w week) readmeCommand(peer *machine) string {
	command := fromManual(w.t, "README.md", `(?m)^    (weaver install.*)$`)
	return strings.Replace(command, "PEER", peer.addr.Addr().String(), 1)
}

// install follows the README. The second host first has a password of its own, and later goes back to the
// previous release, from which it upgrades with running containers.
func (w week) install() {
	t, a, b := w.t, w.a, w.b
	generate := fromManual(t, "README.md", `(?m)^    (\(umask 077.*)$`)

	a.sh(generate)
	require.Regexp(t, `192.0.2.2:6783 +not up yet`, a.sh("Downloads/"+w.readmeCommand(b)))

	b.sh(generate)
	untouched := b.snapshot()
	b.refuses("Downloads/"+w.readmeCommand(a), "password does not match.*the service was not installed")
	require.Equal(t, untouched, b.snapshot())

	w.share("weaver-password")
	require.Regexp(t, `192.0.2.1:6783 +connected`, b.sh("Downloads/"+w.readmeCommand(a)))

	previous, err := os.ReadFile(releasedWeaver(t))
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(b.Path("/root/previous"), previous, 0o755))
	b.sh("./previous" + strings.TrimPrefix(w.readmeCommand(a), "weaver"))

	a.sh("docker run -d --name web --network weave --restart always --env OTHER=db box")
	b.sh("docker run -d --name db --network weave --restart always --env OTHER=web box")
	w.awaitReachable()

	arguments := b.daemonArgs()
	require.Regexp(t, `192.0.2.1:6783 +connected`, b.sh("Downloads/weaver install"))
	require.Equal(t, arguments, b.daemonArgs())
	b.sh("cmp Downloads/weaver /usr/local/bin/weaver; cmp Downloads/weaver /proc/$(systemctl show --value --property MainPID weaver)/exe")
	w.requireReachable()
}

var setCommand = regexp.MustCompile("weaver set --[^`\n]*")

// followGuides runs each "weaver set" of the guides. The commands for passwords need an order, and have
// steps of their own.
func (w week) followGuides() {
	pages, err := filepath.Glob("../../../../docs/guides/*.md")
	require.NoError(w.t, err)

	var commands []string
	for _, page := range pages {
		if name := filepath.Base(page); name == "passwords.md" || name == "migration.md" {
			continue
		}
		text, err := os.ReadFile(page)
		require.NoError(w.t, err)

		for _, command := range setCommand.FindAllString(string(text), -1) {
			if !slices.Contains(commands, command) {
				commands = append(commands, command)
			}
		}
	}
	require.Greater(w.t, len(commands), 8)

	for _, command := range commands {
		w.both(command)
	}

	// The guide on IPv6 also shows the way back. The rest of the week runs with both families.
	require.NotContains(w.t, w.a.sh("weaver set"), "--ipv6")
	w.both("weaver set --ipv6")

	for _, flag := range []string{"--plugin", "--spoof-guard", "--flow-records", "--ipv6", "192.0.2.2"} {
		require.Contains(w.t, w.a.sh("weaver set"), "\n  - "+flag+" ")
	}
}

// passwordSteps returns the "weaver set" commands in one section of the guide on passwords.
func (w week) passwordSteps(section string) []string {
	text := fromManual(w.t, "docs/guides/passwords.md", `(?s)\n## `+section+`\n(.*?)\n## `)
	commands := setCommand.FindAllString(text, -1)
	require.NotEmpty(w.t, commands, section)
	return commands
}

func (w week) switchEncryptionOffAndOn() {
	for _, command := range w.passwordSteps("Turning off encryption") {
		w.both(command)
	}
	require.False(w.t, w.a.report().Router.Encryption)

	for _, command := range w.passwordSteps("Turning on encryption") {
		w.both(strings.Replace(command, "FILE", "weaver-password", 1))
	}
	require.True(w.t, w.a.report().Router.Connections[0].Encrypted)
}

// rotate changes the password from one host, and then upgrades as the guide says.
func (w week) rotate() {
	key := w.a.sh("weaver operator-key operator.pem 2>/dev/null")
	w.both(strings.Replace(w.passwordSteps("Creating an operator key")[0], "PUBLIC_KEY", key, 1))

	w.a.sh(`head -c 24 /dev/urandom | base64 >new-password; weaver peers list >identities
		weaver password rotate --key-file operator.pem --new-password-file new-password --identities identities`)
	w.share("new-password")

	w.both("Downloads/weaver install; cmp new-password /var/lib/weaver/password")
}

// makeMistakes repeats outdated commands, which must leave the hosts as they are.
func (w week) makeMistakes() {
	a := w.a
	a.refuses(w.readmeCommand(w.b), "would drop .*this host has workloads.*weaver set")
	a.refuses("weaver set --unset plugin", `weave \(containers: web\)`)

	a.refuses("weaver set --password-file weaver-password", "share no password.*nothing was changed; rotate")
	w.requireReachable()
	a.sh("cmp new-password /var/lib/weaver/password")

	// The daemon remembers these two flags, so restoring the file would not be enough.
	// The other host lacks the password that remains, which only the restart reveals.
	a.sh("echo '# keyring' | cat - new-password weaver-password >/var/lib/weaver/password")
	before := a.report()
	a.refuses("weaver set --password-file weaver-password --mtu 1300 --name 02:00:00:00:00:99",
		"cut this host off from .*password does not match.*was undone")
	a.sh("cp new-password /var/lib/weaver/password")
	a.sh("systemctl restart weaver")
	after := a.report()
	require.Equal(w.t, before.Bridge.MTU, after.Bridge.MTU)
	require.Equal(w.t, before.Router.Name, after.Router.Name)
	w.awaitReachable()
}

// replaceLeakedPassword insists on a password that the other host does not have yet.
func (w week) replaceLeakedPassword() {
	command := w.passwordSteps("Replacing a leaked password at once")[0]
	w.a.sh("head -c 24 /dev/urandom | base64 >new-password")
	w.share("new-password")

	require.Regexp(w.t, `192.0.2.2:6783 +refused: .*password does not match`, w.a.sh(command))

	// Automation must not miss a host that is cut off, even if it has nothing to change there.
	w.a.refuses("weaver install", "(?s)Result: unchanged.*cannot join its peers.*password does not match")
	w.b.sh(command)
	w.awaitReachable()
}

func (w week) reboot() {
	for _, m := range []*machine{w.a, w.b} {
		m.shutDown()
		m.boot()
		w.awaitReachable()
		m.sh("cmp new-password /var/lib/weaver/password") // the stored rotation must not return
	}
}
