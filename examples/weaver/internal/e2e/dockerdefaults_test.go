//go:build docker

package e2e

import (
	"context"
	"net/netip"
	"os"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/docker"
	"github.com/overweave/overweave/mesh"
)

// newUpgradedMachine returns a running machine that has the last release as /root/weaver-previous.
func newUpgradedMachine(t *testing.T) *machine {
	m := newMachines(t, docker.Old)[0]
	m.boot()
	m.sh("echo " + installedPassword + " >password; mkdir -p /etc/default")
	m.sh("chmod 600 password")

	m.upload(releasedWeaver(t), "/root/weaver-previous")
	m.upload("../systemdunit/weaver.service", "/root/weaver.service")
	m.upload("../../../../internal/tools/release/files/postinstall.sh", "/root/postinstall.sh")
	return m
}

func (m *machine) upload(from, to string) {
	content, err := os.ReadFile(from)
	require.NoError(m.t, err)
	require.NoError(m.t, os.WriteFile(m.Path(to), content, 0o755))
}

// An oldInstallation has settings that the last release accepts, and that now need another flag.
type oldInstallation struct {
	settings string
	refusal  string
	remedy   string
}

var oldInstallations = []oldInstallation{
	{"WEAVER_FLAGS=--expose", "no password is set", "--min-security=none"},
	{"WEAVER_FLAGS=--password-file /root/password --http-addr 127.0.0.1:7000", "--allow-tcp-control", "--allow-tcp-control"},
	{"WEAVER_FLAGS=--password-file /root/password --proxy -H tcp://127.0.0.1:12375", "--allow-open-proxy", "--allow-open-proxy"},
	{"WEAVER_FLAGS=--password-file /root/password", `legacy handshake \(192.0.2.9\)`, "--min-security=legacy"},
}

// start restarts the service with the old settings, and gives it the peers that it is meant to have.
func (o oldInstallation) start(m *machine) {
	m.writeFile("/etc/default/weaver", o.settings+"\n")
	m.sh("systemctl daemon-reload; systemctl restart weaver")
	if o.remedy == "--min-security=legacy" {
		m.addLegacyPeer()
	}
}

// addLegacyPeer connects a peer that has only Weave Net's handshake.
func (m *machine) addLegacyPeer() {
	t := m.t
	h, err := m.lab.Host("legacy")
	require.NoError(t, err)
	_, err = m.lan.Join(h, netip.MustParsePrefix("192.0.2.9/24"))
	require.NoError(t, err)

	router, err := mesh.New(mesh.Config{
		Name:        9,
		Password:    []byte(installedPassword),
		MinSecurity: mesh.SecurityLegacy,
		NoDeltas:    true,
		Targets:     []string{m.addr.Addr().String()},
		Network:     labNetwork{h},
	})
	require.NoError(t, err)

	var running sync.WaitGroup
	ctx, cancel := context.WithCancel(context.Background())
	running.Go(func() { _ = router.Run(ctx) })
	t.Cleanup(func() {
		cancel()
		running.Wait()
	})
	m.awaitLegacyPeer()
}

func (m *machine) awaitLegacyPeer() {
	waitFor(m.t, func() bool {
		conns := m.report().Router.Connections
		return len(conns) == 1 && conns[0].Security == mesh.SecurityLegacy
	})
}

// TestDockerUpgradeNeedsOldBehaviour upgrades installations of the last release with "weaver install".
func TestDockerUpgradeNeedsOldBehaviour(t *testing.T) {
	t.Parallel()
	m := newUpgradedMachine(t)
	upgrade := fromManual(t, "docs/guides/upgrading.md", `(?m)^    (weaver set \| \./weaver install .*) FLAG$`)
	rollBack := fromManual(t, rollbackGuide, `(?m)^    (weaver set \| grep .*)$`)

	m.sh("cp Downloads/weaver .; ./weaver-previous install --password-file password")
	m.expect(withRestart, "./weaver install --password-file password")
	m.sh("./weaver-previous install")

	for _, old := range oldInstallations {
		old.start(m)
		daemon := m.invocation()
		m.refuses("./weaver check-env", old.refusal)
		m.refuses("./weaver install", old.refusal+".*nothing was changed.*install --config /dev/stdin")
		require.Equal(t, daemon, m.invocation())

		m.sh(upgrade + " " + old.remedy)
		m.sh("cmp weaver /usr/local/bin/weaver; weaver check-env")
		require.Contains(t, m.daemonArgs(), old.remedy)

		m.sh(rollBack)
		m.sh("cmp weaver-previous /usr/local/bin/weaver")
	}
	m.awaitLegacyPeer()
}

// TestDockerPackageKeepsOldDaemon runs the script that both kinds of packages run after an upgrade.
func TestDockerPackageKeepsOldDaemon(t *testing.T) {
	t.Parallel()
	m := newUpgradedMachine(t)
	const (
		downgrade = "install weaver-previous /usr/bin/weaver"
		upgrade   = "install Downloads/weaver /usr/bin/weaver; sh postinstall.sh 2>&1"
	)

	m.sh("install -m 644 weaver.service /usr/lib/systemd/system/")
	require.Empty(t, m.sh(upgrade))
	require.Equal(t, "inactive", m.sh("systemctl show --value --property ActiveState weaver"))

	// A start without a password fails once, and the status says why.
	m.refuses("systemctl start weaver", "")
	require.Equal(t, "failed 78", m.sh("echo $(for p in ActiveState ExecMainStatus; do systemctl show --value --property $p weaver; done)"))
	m.sh("systemctl enable weaver")
	m.refuses("weaver status", "does not start: no password is set")
	m.sh("systemctl disable weaver")

	m.sh(downgrade + "; weave launch")
	pid := m.sh("weave daemon pid")
	require.Regexp(t, "(?s)no password is set.*weave.service was not restarted", m.sh(upgrade))
	m.refuses("weave daemon restart", "not restarted: no password is set")
	require.Equal(t, pid, m.sh("weave daemon pid"))

	m.sh("weave stop; weave launch --min-security none")
	pid = m.sh("weave daemon pid")
	require.Empty(t, m.sh(upgrade))
	require.NotEqual(t, pid, m.sh("weave daemon pid"))
	m.sh("weave stop")

	// A drop-in may replace the command line.
	m.sh(downgrade + `; mkdir /etc/systemd/system/weaver.service.d
		printf '[Service]\nExecStart=\nExecStart=/usr/bin/weaver launch\n' >/etc/systemd/system/weaver.service.d/own.conf`)
	oldInstallation{settings: "WEAVE_PASSWORD="}.start(m)
	require.Regexp(t, "(?s)running daemon's flags.*no password is set.*was not restarted", m.sh(upgrade))
	m.sh("rm -r /etc/systemd/system/weaver.service.d")

	for _, old := range oldInstallations {
		m.sh(downgrade)
		old.start(m)
		daemon := m.invocation()
		require.Regexp(t, "(?s)"+old.refusal+".*was not restarted", m.sh(upgrade))
		require.Equal(t, daemon, m.invocation())

		m.sh("weaver set " + old.remedy)
		daemon = m.invocation()
		require.Empty(t, m.sh(upgrade))
		require.NotEqual(t, daemon, m.invocation())
	}
	m.awaitLegacyPeer()
}

// TestDockerInstallKeepsWeaveNetsLevel installs the service on a host that has Weave Net's data.
func TestDockerInstallKeepsWeaveNetsLevel(t *testing.T) {
	t.Parallel()
	m := newMachines(t, docker.Old)[0]
	m.boot()

	m.sh("mkdir /var/lib/weave; echo secret >password")
	m.upload(newWeaveCluster(t, 1)[0].file, "/var/lib/weave/weavedata.db")

	for _, c := range []struct {
		flags string
		level mesh.Security
	}{{"--expose", mesh.SecurityNone}, {"--password-file password", mesh.SecurityLegacy}} {
		m.expect(withRestart, "Downloads/weaver install "+c.flags)
		require.Regexp(t, "--min-security="+string(c.level)+" +# inherited from Weave Net", m.sh("weaver set"))
		m.expect(noChange, "weaver set | weaver install --config /dev/stdin")
		m.sh("weaver check-env; systemctl restart weaver")

		if c.level == mesh.SecurityNone {
			m.sh("weaver uninstall --purge")
		}
	}
	require.Equal(t, mesh.SecurityLegacy, m.report().Router.MinSecurity)

	m.expect(withRestart, "weaver set --min-security pake")
	m.expect(noChange, "weaver install --password-file password")
	require.Equal(t, mesh.SecurityPAKE, m.report().Router.MinSecurity)
}
