//go:build docker

package e2e

import (
	"encoding/json"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/docker"
)

// A serviceEffect is the answer of "weaver install --json" or "weaver set --json".
type serviceEffect struct{ Changed, Restart bool }

var (
	noChange       = serviceEffect{}
	withoutRestart = serviceEffect{Changed: true}
	withRestart    = serviceEffect{Changed: true, Restart: true}
)

// serviceFiles describes the files that the commands may write, so that even a rewrite with the same content shows.
func (m *machine) serviceFiles() string {
	m.t.Helper()
	return m.sh(`find /etc /usr/local/bin /usr/local/share /var/lib/weaver/password* /var/lib/weaver/install.json /run/weaver-install.lock \
		-printf '%p %i %C@\n' 2>/dev/null | sort`)
}

func (m *machine) invocation() string {
	m.t.Helper()
	return m.sh("systemctl show --value --property InvocationID weaver")
}

// expect runs a command three times. The dry run must predict the effect and have none, the real run must
// have the effect, and its repetition must have none.
func (m *machine) expect(want serviceEffect, command string) {
	t := m.t
	t.Helper()

	run := func(flags string, answer, actual serviceEffect) []string {
		t.Helper()
		files, daemon := m.serviceFiles(), m.invocation()

		var result struct {
			serviceEffect
			Changes []string
		}
		out := m.sh(command + flags + " 2>/tmp/errors || { cat /tmp/errors; false; }")
		require.NoError(t, json.Unmarshal([]byte(out), &result), out)

		require.Equal(t, answer, result.serviceEffect, "%s: %s", command+flags, out)
		require.Equal(t, answer.Changed, len(result.Changes) > 0, "%s: %s", command+flags, out)
		require.Equal(t, actual.Restart, daemon != m.invocation(), command+flags)
		if !actual.Changed {
			require.Equal(t, files, m.serviceFiles(), command+flags)
		}
		return result.Changes
	}

	predicted := run(" --json --dry-run", want, noChange)
	require.Equal(t, predicted, run(" --json", want, want), command)
	if want.Changed {
		run(" --json", noChange, noChange)
	}
}

// TestDockerRepeatedInstall checks that the commands restart the daemon exactly if it differs from the
// wanted daemon. Each step starts from the state that the previous step has left.
func TestDockerRepeatedInstall(t *testing.T) {
	t.Parallel()
	m := newMachines(t, docker.Old)[0]
	m.boot()
	m.sh("echo " + installedPassword + " >password")

	for _, step := range []func(*machine){repeatUnchanged, repeatAfterDamage, repeatAfterEdits, repeatWithOtherPrograms, repeatWithOtherSources} {
		step(m)
	}
}

const installAgain = "Downloads/weaver install --password-file password --nickname one --expose 192.0.2.1"

func repeatUnchanged(m *machine) {
	t := m.t
	m.refuses("Downloads/weaver install --dry-run --plugin", "no password is set")
	m.sh("test ! -e /run/weaver-install.lock")

	m.expect(withRestart, installAgain)
	m.expect(noChange, "Downloads/weaver install 192.0.2.1:6783 --expose=yes --min-security PAKE --port 6783 --nickname=one --password "+installedPassword)
	m.expect(noChange, "weaver install")

	// Release 0.9 has written this flag into all settings. A rollback needs it, so "set" stores it.
	m.expect(withoutRestart, "weaver set --min-security pake")
	m.expect(noChange, installAgain)
	m.expect(withoutRestart, "weaver set --unset min-security")

	m.expect(noChange, "weaver set --nickname one --unset plugin --remove-peer 192.0.2.9 192.0.2.1")
	m.expect(noChange, "weaver set | weaver install --config /dev/stdin")
	m.expect(noChange, "weaver set --json | weaver install --config /dev/stdin")

	require.True(t, strings.HasSuffix(m.sh(installAgain), "\nResult: unchanged"))
	require.True(t, strings.HasSuffix(m.sh("weaver set --nickname two --dry-run"), "\nResult: changed"))
	m.refuses("flock /run/weaver-install.lock weaver install --dry-run", "another .* is running")

	m.refuses("weaver set --dry-run --proxy -H tcp://127.0.0.1:2376 --tls --allow-open-proxy --tlscert password --tlskey password", "proxy certificate")

	// The daemon remembers its MTU.
	m.expect(withRestart, "weaver set --mtu 1300")
	m.expect(withoutRestart, "weaver set --unset mtu")
}

func repeatAfterDamage(m *machine) {
	for _, damage := range []string{
		"rm /usr/local/share/bash-completion/completions/weaver",
		"systemctl disable weaver",
		"chmod 644 /var/lib/weaver/password",
		"echo Nice=1 >>/etc/systemd/system/weaver.service",
		"sed -i s/=one/=other/ /etc/default/weaver",
	} {
		m.sh(damage)
		m.expect(withoutRestart, installAgain)
	}

	m.sh("weaver connect 192.0.2.9")
	require.Contains(m.t, m.sh("weaver set"), "# running daemon")
	m.expect(noChange, "weaver set | weaver install --config /dev/stdin")
	m.expect(noChange, "weaver set 192.0.2.1")
	m.expect(withoutRestart, installAgain)
	require.Equal(m.t, []string{"192.0.2.1"}, m.report().Targets)

	// A file that cannot be installed is not a change in each run.
	m.sh("rm /usr/local/share/bash-completion/completions/weaver; mount --bind -o ro /usr/local/share /usr/local/share")
	m.expect(noChange, installAgain)
	m.sh("umount /usr/local/share")

	m.sh("systemctl stop weaver")
	m.expect(noChange, "weaver set --nickname one")
	m.expect(withoutRestart, "weaver set --nickname two")
	m.expect(withRestart, installAgain)

	m.sh("rm /run/weaver.sock")
	m.expect(withRestart, installAgain)
}

func repeatAfterEdits(m *machine) {
	const dropIns = "/etc/systemd/system/weaver.service.d"

	m.sh(`printf '%s\n' '# mine' 'WEAVER_FLAGS=--nickname one --min-security pake --expose=on --password-file /var/lib/weaver/password' \
		PEERS=192.0.2.1 >/etc/default/weaver`)
	m.expect(noChange, installAgain)
	require.NotContains(m.t, m.sh("weaver status problems"), "service-")

	for _, edit := range []string{
		"sed -i s/one/two/ /etc/default/weaver",
		"echo GOMAXPROCS=2 >>/etc/default/weaver",
		"sed -i /GOMAXPROCS/d /etc/default/weaver",
		"mkdir " + dropIns + `; echo A=1 >/etc/more; printf '[Service]\nEnvironmentFile=/etc/more\n' >` + dropIns + "/more.conf",
		"echo A=2 >/etc/more",
		`printf '[Service]\nNice=1\n' >` + dropIns + "/nice.conf; systemctl restart weaver", // it starts without the drop-in
		"rm -r " + dropIns + "; systemctl daemon-reload",
	} {
		m.sh(edit)
		m.expect(withRestart, "weaver set --expose")
	}

	// A restart would load this drop-in, and the daemon would lose all its flags.
	daemon := m.invocation()
	m.sh("mkdir " + dropIns + `; printf '[Service]\nExecStart=\nExecStart=/usr/local/bin/weaver launch\n' >` + dropIns + "/own.conf")
	m.refuses("weaver set --spoof-guard", "a drop-in replaces")
	m.sh("rm -r " + dropIns + "; weaver set --expose")
	require.Equal(m.t, daemon, m.invocation())

	m.sh("echo " + rotatedPassword + " >password")
	m.expect(withRestart, installAgain)

	m.sh(`sed -i 's/^PEERS=.*/PEERS="192.0.2.1` + "\u00a0" + `--spoof-guard"/' /etc/default/weaver`)
	m.refuses("weaver check-env", "no-break space")
	m.refuses("weaver install --dry-run", "no-break space")
	m.sh("sed -i 's/^PEERS=.*/PEERS=--spoofguard/' /etc/default/weaver")
	m.refuses("weaver check-env", "did you mean --spoof-guard")
	m.sh("sed -i 's/^PEERS=.*/PEERS=192.0.2.1/' /etc/default/weaver")
}

func repeatWithOtherPrograms(m *machine) {
	m.sh("install Downloads/weaver /usr/local/bin/weaver") // a new file with the same content
	m.expect(noChange, "weaver install")

	m.sh("cp Downloads/weaver other; echo >>other; install other /usr/local/bin/weaver")
	m.expect(withoutRestart, installAgain)
	m.sh("install other /usr/local/bin/weaver")
	m.expect(withRestart, "weaver set --expose")
	m.expect(withRestart, installAgain)

	previous, err := os.ReadFile(releasedWeaver(m.t))
	require.NoError(m.t, err)
	require.NoError(m.t, os.WriteFile(m.Path("/root/previous"), previous, 0o755))
	m.sh("./previous install; install Downloads/weaver /usr/local/bin/weaver")
	m.expect(withRestart, "weaver install")
}

func repeatWithOtherSources(m *machine) {
	// The daemon follows a password file by itself.
	m.sh("cp password /etc/password")
	m.expect(withRestart, "weaver set --password-file /etc/password")
	m.sh("echo " + installedPassword + " >/etc/password")
	m.expect(noChange, "weaver install")
	m.await("journalctl -u weaver | grep 'passwords changed'")

	m.sh("echo 'nickname: one' >/etc/weaver.yaml; printf '%s\n' WEAVE_PASSWORD=first WEAVER_FLAGS=--config=/etc/weaver.yaml >/etc/default/weaver")
	m.expect(withRestart, "weaver install")
	require.Regexp(m.t, "--nickname=one +# /etc/weaver.yaml", m.sh("weaver set"))
	m.expect(noChange, "weaver set | weaver install --config /dev/stdin")

	m.sh("echo '# mine' >>/etc/weaver.yaml")
	m.expect(noChange, "weaver install")
	m.sh("sed -i s/one/two/ /etc/weaver.yaml")
	m.expect(withRestart, "weaver install")
	m.sh("sed -i s/first/second/ /etc/default/weaver")
	m.expect(withRestart, "weaver install")

	// The daemon hides --password from its command line, but an undo must not lose the flag.
	m.sh("echo WEAVER_FLAGS=--password=third >/etc/default/weaver")
	m.expect(withRestart, "weaver install")
	m.refuses("weaver set --host 192.0.2.99", "runs with its previous settings$")
}
