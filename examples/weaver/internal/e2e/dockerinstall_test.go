//go:build docker

package e2e

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/docker"
)

// refuses runs a command that must fail with the given text, and must leave the service's files as they are.
func (m *machine) refuses(command, want string) {
	m.t.Helper()
	const files = "find /etc /usr/local/bin /var/lib/weaver/password* -type f -o -type l 2>/dev/null | sort | xargs ls -ldi"
	before := m.sh(files)
	out, err := m.try(command)
	require.Error(m.t, err, "%s: %s", command, out)
	require.Regexp(m.t, want, out, command)
	require.Equal(m.t, before, m.sh(files), command)
}

// daemonArgs returns the arguments that systemd has passed to the daemon, separated by "|".
func (m *machine) daemonArgs() string {
	m.t.Helper()
	return m.sh(`tr '\0' '|' </proc/$(systemctl show --value --property MainPID weaver)/cmdline`)
}

// TestDockerHostInstall takes "weaver install" through the situations in which users run it, on one
// machine with a real systemd. Each step starts from the state that the previous step has left.
func TestDockerHostInstall(t *testing.T) {
	t.Parallel()
	m := newMachines(t, docker.Old)[0]
	m.boot()
	m.sh(`mkdir "my files"; head -c 24 /dev/urandom | base64 >"my files/password"`)
	for _, step := range []func(*machine){installIsRefused, installBesideOtherDaemons, installAndChange, settingsWithMistakes, settingsByHand, uninstallInSteps, installWithPackage} {
		step(m)
	}
}

const (
	installDownloaded = `Downloads/weaver install --password-file "my files/password" `
	asNobody          = "setpriv --reuid 65534 "
)

func installIsRefused(m *machine) {
	m.refuses(installDownloaded+"--mtu 5", "MTU 5 is not between")
	m.refuses("Downloads/weaver install host2", "no password is set")
	m.refuses("Downloads/weaver install --password secret", "guessable")
	m.sh(`install -m 644 "my files/password" /etc/public`)
	m.refuses("Downloads/weaver install --password-file /etc/public", "chmod 600")
	m.refuses(asNobody+installDownloaded, "sudo")
	m.refuses("Downloads/weaver set --plugin", "not installed")
	m.refuses("unshare --mount sh -c 'mount -t tmpfs tmpfs /run/systemd; "+installDownloaded+"host2'",
		"does not run systemd.*weaver launch '--password-file=/root/my files/password' host2")
	m.refuses(installDownloaded+"--host 192.0.2.99", "did not start: .*192.0.2.99.*; the service was not installed")
	require.Equal(m.t, "inactive", m.sh("systemctl show --value --property ActiveState weaver"))

	m.sh("echo '[Unit]' >/etc/systemd/system/weaver.service")
	m.refuses(installDownloaded, "was not written by")
	m.refuses("Downloads/weaver uninstall", "was not written by")
	m.sh("rm /etc/systemd/system/weaver.service")
	require.Contains(m.t, m.sh("Downloads/weaver uninstall"), "not installed")
}

func installBesideOtherDaemons(m *machine) {
	// The weave command derives its unit from the same file.
	m.sh("ln -s weaver Downloads/weave")
	m.refuses("Downloads/weave launch", "not started: no password is set")
	out, err := m.try("WEAVER_INSECURE=1 Downloads/weave launch --host 192.0.2.99")
	require.Error(m.t, err)
	require.Regexp(m.t, "(?s)192.0.2.99.*has died", out)
	m.sh("WEAVER_INSECURE=1 Downloads/weave launch; Downloads/weave daemon restart")
	m.refuses(installDownloaded, "weave stop")
	m.sh("Downloads/weave stop")

	m.sh("systemd-run --unit terminal --service-type notify --property KillMode=process $PWD/Downloads/weaver launch --plugin --min-security none")
	m.refuses(installDownloaded, "stop it first")
	m.sh("systemctl stop terminal")
}

func installAndChange(m *machine) {
	t := m.t
	m.sh(`mkdir -p /etc/default; echo GOMAXPROCS=2 >/etc/default/weaver; cp Downloads/weaver /tmp/weaver`)
	m.sh(`cd "my files"; /tmp/weaver install --password-file password --plugin --db-prefix ./ --nickname "it's \"\$5\" 100% \\" 192.0.2.7; rm /tmp/weaver`)
	require.Equal(t, `/usr/local/bin/weaver|launch|--password-file=/var/lib/weaver/password|--db-prefix=/root/my files/|`+
		`--nickname=it's "$5" 100% \|--plugin|192.0.2.7|`, m.daemonArgs())
	require.Equal(t, "600 enabled", m.sh(`cmp "my files/password" /var/lib/weaver/password; echo $(stat -c %a /var/lib/weaver/password) $(systemctl is-enabled weaver)`))
	require.Contains(t, m.sh("systemctl status weaver"), "docker-plugin", "the relay of the terminal's daemon was not replaced")
	m.sh("docker network inspect weave")

	before := m.daemonArgs()
	m.refuses("weaver install 192.0.2.8", "--password-file /var/lib/weaver/password to keep")
	m.refuses("WEAVE_PASSWORD="+rotatedPassword+" weaver install --host 192.0.2.99", "did not start: .*192.0.2.99.*the service runs with its previous settings")
	require.Equal(t, before, m.daemonArgs())
	require.Equal(t, []string{"192.0.2.7"}, m.report().Targets)

	out := m.sh("head -c 24 /dev/urandom | base64 | weaver install --password-file /dev/stdin --plugin --min-security legacy --port 7000 192.0.2.8")
	require.Contains(t, out, "The password has changed")
	require.Equal(t, "/usr/local/bin/weaver|launch|--password-file=/var/lib/weaver/password|--min-security=legacy|--plugin|--port=7000|192.0.2.8|", m.daemonArgs())

	m.sh(`cmp "my files/password" /var/lib/weaver/password.previous`)

	// The files that a package would bring.
	require.Contains(t, m.sh("cat /etc/systemd/network/00-weaver.network"), "Unmanaged=yes")
	require.Contains(t, m.sh("bash -c '. /usr/local/share/bash-completion/completions/weaver; complete -p weaver'"), "weaver")
	m.sh("echo mine >/etc/systemd/network/00-weaver.link; weaver install; grep -x mine /etc/systemd/network/00-weaver.link")

	// The daemon remembers connect and forget. "set" builds on them, and "install" overrides them.
	m.sh("weaver connect 192.0.2.9; weaver set --nickname other; weaver install")
	require.Equal(t, []string{"192.0.2.8", "192.0.2.9"}, m.report().Targets)
	m.refuses("weaver set 192.0.2.10 --host 192.0.2.99", "was undone")
	require.Contains(t, m.sh("weaver set 192.0.2.10 --remove-peer 192.0.2.8"), "remove peer 192.0.2.8\n  add peer 192.0.2.10\n")
	require.Equal(t, []string{"192.0.2.9", "192.0.2.10"}, m.report().Targets)

	m.sh("weaver forget 192.0.2.9")
	out = m.sh("weaver install --password-file /var/lib/weaver/password --plugin 192.0.2.9 192.0.2.10")
	require.Contains(t, out, "remove --nickname=other")
	require.Regexp(t, `192.0.2.9:6783 +not up yet`, out)
	require.Equal(t, []string{"192.0.2.9", "192.0.2.10"}, m.report().Targets)
	m.sh("weaver set --remove-peer 192.0.2.9,192.0.2.10")
}

// settingsWithMistakes checks that status and check lead the user to the service.
func settingsWithMistakes(m *machine) {
	t := m.t
	m.sh("ip netns add c; weaver attach /run/netns/c")
	m.refuses(asNobody+"weaver status", "sudo")
	m.refuses(asNobody+"weaver check", "sudo")

	m.sh("sed -i 's/--plugin/--plugin --expse/' /etc/default/weaver")
	require.Contains(t, m.sh("weaver status problems"), "did you mean --expose?", "the running daemon hides the typo until the next boot")
	m.refuses("weaver install", "expse.*nothing was changed")

	m.refuses("systemctl restart weaver", "")
	m.refuses("weaver status", "weaver.service cannot start: /etc/default/weaver: unknown flag: --expse")
	m.refuses("weaver check", `^failed +service +weaver.service cannot start: .*expse.*\n +Remedy: [^:]*$`)
	m.refuses(asNobody+"weaver status", "weaver.service .*sudo")
	m.sh("weaver set --unset expse")

	// A lost password is a mistake too, and turning encryption off is not its cure.
	m.sh("cp /etc/default/weaver settings; echo WEAVER_FLAGS=--plugin >/etc/default/weaver")
	m.refuses("systemctl restart weaver", "")
	for _, command := range []string{"weaver status", "weaver check"} {
		out, err := m.try(command)
		require.Error(t, err)
		require.Contains(t, out, "weaver.service does not start: the previous run had a password")
		require.NotContains(t, out, "none once")
	}

	// systemd restarts the daemon by itself. The old failure must not explain the later stop.
	m.sh("cp settings /etc/default/weaver")
	m.await("systemctl is-active weaver")
	m.sh("weaver detach /run/netns/c")

	m.sh("systemctl disable weaver")
	require.Contains(t, m.sh("weaver status"), "does not start at boot")
	m.sh("systemctl stop weaver")
	m.refuses("weaver status", `is stopped; start it with "systemctl start weaver"`)
	require.Contains(t, m.sh("weaver set --http-addr /run/other.sock"), "saved but not tried")
	require.Equal(t, "inactive", m.sh("systemctl show --value --property ActiveState weaver"))
	m.sh("weaver install; weaver status; weaver set --unset http-addr")

	m.sh(`mkdir /etc/systemd/system/weaver.service.d; cd /etc/systemd/system/weaver.service.d
		printf '[Service]\nExecStart=\nExecStart=/bin/true\n' >override.conf; systemctl daemon-reload`)
	m.refuses("weaver set --expose", "a drop-in replaces the command line")
	m.sh("rm -r /etc/systemd/system/weaver.service.d; systemctl daemon-reload")
}

// settingsByHand mixes the commands with edits of the files.
func settingsByHand(m *machine) {
	t := m.t
	const restore = "cp settings /etc/default/weaver"
	m.sh("cp /etc/default/weaver settings")
	arguments := m.daemonArgs()

	// No command applies an edit that has lost the password.
	m.sh("echo WEAVER_FLAGS=--expose >>/etc/default/weaver")
	m.refuses("weaver set --nickname x", "set twice.*editor")
	m.sh(restore + "; sed -i 's/^WEAVER_FLAGS/#&/' /etc/default/weaver")
	require.Regexp(t, "next start of weaver.service will fail: no password is set", m.sh("weaver status problems"))
	m.refuses("weaver set --nickname x", "would have no password")
	m.refuses("weaver install", "would have no password")

	// An undo returns to what was running, even if the file cannot start.
	m.sh(restore + "; sed -i 's/--plugin/--plugin --expse/' /etc/default/weaver")
	m.refuses("weaver set --unset expse --host 192.0.2.99", "runs with its previous settings$")
	require.Equal(t, arguments, m.daemonArgs())

	m.sh(restore + `; sed -i 's/^PEERS=.*/PEERS=192.0.2.7/' /etc/default/weaver; mv /etc/default/weaver /etc/linked; ln -s /etc/linked /etc/default/weaver`)
	m.sh("weaver set 192.0.2.8; test -L /etc/default/weaver")
	require.Equal(t, []string{"192.0.2.7", "192.0.2.8"}, m.report().Targets)
	m.sh("weaver set --remove-peer 192.0.2.7,192.0.2.8; mv /etc/linked /etc/default/weaver")

	m.refuses("WEAVE_PASSWORD=leftover weaver install", "unset the variable")

	// A second change must not destroy the password that the first change has saved.
	m.refuses("weaver set --password second", "guessable")
	m.sh("cp /var/lib/weaver/password first; weaver set --password second --allow-weak-password; weaver set --password third")
	m.sh("grep -qxFf first /var/lib/weaver/password.previous*; grep -qx second /var/lib/weaver/password.previous*")

	m.sh(`mkdir /etc/systemd/system/weaver.service.d; cd /etc/systemd/system/weaver.service.d
		printf '[Service]\nEnvironment="WEAVE_PASSWORD=in a drop-in"\n' >override.conf; systemctl daemon-reload`)
	m.sh("weaver set --unset password-file; weaver install")
	require.True(t, m.report().Router.Encryption)
	require.NotContains(t, m.sh("weaver status problems"), "service-")
	m.sh("weaver set --password-file first; rm -r /etc/systemd/system/weaver.service.d; systemctl daemon-reload")
}

// uninstallInSteps removes the service before its containers, and reboots in between.
func uninstallInSteps(m *machine) {
	t := m.t
	require.NoError(t, m.Import(m.context(), "busybox", "sleep 999"))
	m.sh("docker run -d --name web --network weave busybox; docker network create --driver weavemesh --ipam-driver weavemesh --opt default-network shop")

	m.refuses("weaver set --unset plugin", `need: shop, weave \(containers: web\); remove them first`)
	require.Contains(t, m.sh("weaver set --unset plugin --force"), "docker-plugin-off")
	m.sh("weaver set --plugin; docker stop web; docker create --name new --network weave busybox")

	require.Contains(t, m.sh("weaver uninstall"), "\n  shop\n  weave (containers: new web)\n")
	require.Equal(t, "GOMAXPROCS=2", m.sh("cat /etc/default/weaver"))
	require.NotContains(t, m.sh("ip link"), "weave")

	m.sh("docker network rm shop")
	m.shutDown()
	m.boot()
	require.Contains(t, m.sh("docker rm web; weaver uninstall"), "weave (containers: new)")
	m.sh("docker rm new")
	require.NotContains(t, m.sh("weaver uninstall"), "Docker")
	require.Empty(t, m.sh("docker network ls --quiet --filter driver=weavemesh; find /run/docker/plugins -name 'weavemesh*'"))

	// The devices of a daemon that was started by hand are not the service's.
	m.sh("systemd-run --unit terminal --service-type notify weaver launch --password-file /var/lib/weaver/password")
	m.sh("ip netns add c; weaver attach --keep --id guest /run/netns/c; systemctl stop terminal; weaver uninstall; ip link show weave")
	m.refuses("weaver uninstall --purge", "kept workloads: guest; nothing was removed; start the daemon")

	m.sh("mv /var/lib/weaver/background.json /var/lib/weaver/notes") // "weave launch" has left that file
	require.Contains(t, m.sh("weaver uninstall --purge --force"), "remain: /var/lib/weaver/notes")
	require.Equal(t, "/etc/systemd/network/00-weaver.link\n/var/lib/weaver\n/var/lib/weaver/notes",
		m.sh("find /etc/systemd /usr/local/bin /usr/local/share /var/lib/weaver -path '*weaver*' | sort"))
	require.Contains(t, m.sh("Downloads/weaver uninstall --purge"), "not installed")
	m.sh("install Downloads/weaver /usr/local/bin/")
}

// installWithPackage adds the package's executable and unit to a host that already has the service.
func installWithPackage(m *machine) {
	unit, err := os.ReadFile("../systemdunit/weaver.service")
	require.NoError(m.t, err)
	require.NoError(m.t, os.WriteFile(m.Path("/root/weaver.service"), unit, 0o644))
	m.sh(`install -m 600 "my files/password" /etc/password; weaver install --password-file /etc/password`)
	m.sh("cp weaver.service /usr/lib/systemd/system/; cp Downloads/weaver /usr/bin/")
	m.refuses("/usr/local/bin/weaver install --password-file /etc/password", `run "/usr/bin/weaver install"`)
	m.sh("/usr/bin/weaver install; test ! -e /etc/systemd/network/00-weaver.network")
	require.Equal(m.t, "/usr/bin/weaver|launch|--weave-addr|127.0.0.1:6784|--password-file=/etc/password|", m.daemonArgs())
	require.Equal(m.t, "/usr/lib/systemd/system/weaver.service", m.sh("realpath /etc/systemd/system/multi-user.target.wants/weaver.service"))
	m.expect(noChange, "/usr/bin/weaver install --password-file /etc/password")
	m.expect(withRestart, "/usr/bin/weaver set --weave-addr 127.0.0.1:7784")
	m.expect(withRestart, "/usr/bin/weaver set --unset weave-addr")

	m.sh("ip netns add d; weaver attach --keep --id guest /run/netns/d; weaver detach --keep --id guest")
	m.refuses("/usr/bin/weaver uninstall --purge", "kept workloads: guest; nothing was removed; save them")
	m.sh("weaver detach --id guest")
	m.sh("/usr/bin/weaver uninstall --purge; test -s /etc/password; test -x /usr/local/bin/weaver")
	require.Equal(m.t, "disabled", m.sh("systemctl is-enabled weaver || true"))
}

// TestDockerServiceReportsPublicPassword runs the daemon in its unit, in which /etc is read-only like a mounted secret.
func TestDockerServiceReportsPublicPassword(t *testing.T) {
	t.Parallel()
	m := newMachines(t, docker.Old)[0]
	m.boot()
	require.Contains(t, m.sh("Downloads/weaver check-env"), "no service to check")

	m.sh("head -c 24 /dev/urandom | base64 >/etc/password; chmod 644 /etc/password")
	m.refuses("Downloads/weaver install --password-file /etc/password", "chmod 600 /etc/password")

	m.sh("chmod 600 /etc/password; Downloads/weaver install --password-file /etc/password; chmod 644 /etc/password")
	require.Contains(t, m.sh("weaver check-env"), "warning: every user")
	m.await("weaver status problems | grep 'chmod 600 /etc/password'")
}
