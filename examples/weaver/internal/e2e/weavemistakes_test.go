package e2e

import (
	"net"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

const weavePassword = "the password of the old cluster"

// newWeavePair returns two hosts that run Weave Net with a password, which may be empty.
func newWeavePair(t *testing.T, password string) (*migration, *weaveHost) {
	m := newMigration(t, 2, func(h *weaveHost) {
		h.password = password
		h.runWeaveNet()
	})
	return m, m.hosts[0]
}

// refuse runs a daemon that must fail to replace Weave Net on a host. Weave Net must still forward afterwards.
func (m *migration) refuse(h *weaveHost, says string, flags ...string) {
	m.t.Helper()
	engine := newWeaveEngine(m.t, labtest.TempDir(m.t))
	before := h.wiring()

	h.fails(says, h.replaceFlags(engine, flags...)...)

	require.Empty(m.t, engine.changed(), says)
	require.Equal(m.t, before, h.wiring(), says)
	m.sendDatagrams(m.hosts[0], m.hosts[1])
	m.sendDatagrams(m.hosts[1], m.hosts[0])
}

// holdPort makes a process other than the test listen on a TCP address until release is called.
func (h *host) holdPort(address string) (release func()) {
	listener, err := h.Listen("tcp", address)
	require.NoError(h.t, err)
	defer listener.Close()
	file, err := listener.(*net.TCPListener).File()
	require.NoError(h.t, err)
	defer file.Close()

	cmd := h.Command(h.t.Context(), "sleep", "3600")
	cmd.ExtraFiles = []*os.File{file}
	require.NoError(h.t, cmd.Start())
	release = func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}
	h.t.Cleanup(release)
	return release
}

// TestReplaceChecksFirst makes one mistake after another. None of them may disturb Weave Net or the final attempt.
func TestReplaceChecksFirst(t *testing.T) {
	t.Parallel()
	m, h := newWeavePair(t, weavePassword)

	junk := filepath.Join(h.dir, "junk")
	require.NoError(t, os.WriteFile(junk, []byte("neither a database nor JSON"), 0o600))
	damaged := filepath.Join(h.dir, "damaged-")
	require.NoError(t, os.WriteFile(damaged+"weaver.db", []byte("not a database"), 0o600))
	lockDataFile(t, junk)

	h.holdPort("127.0.0.1:7000")
	h.holdPort("127.0.0.53:53")
	statusOfWeaveNet, err := h.Listen("tcp", "127.0.0.1:6782")
	require.NoError(t, err)
	defer statusOfWeaveNet.Close()

	type mistake struct {
		says  string
		flags []string
	}
	mistakes := []mistake{
		{"the password differs from Weave Net's", []string{"--password", "another password"}},
		{"no password is set, but Weave Net has one", []string{"--password="}},
		{"no password is set, but Weave Net has one", []string{"--password=", "--min-security", "none"}},
		{"pass --min-security legacy until the last host is migrated; Weave Net is still running", []string{"--min-security", "pake"}},

		{"start with --ipalloc-range 10.32.0.0/12", []string{"--ipalloc-range", "10.48.0.0/12"}},
		{"but --name is 02:00:00:00:00:09", []string{"--name", "02:00:00:00:00:09"}},
		{"pass the --port that Weave Net uses", []string{"--port", "7783"}},
		{"pass the name of Weave Net's bridge", []string{"--weave-bridge", "other"}},
		{"cannot assign requested address", []string{"--host", "10.99.0.77"}},

		{"read a copy of " + junk, []string{"--import", junk}},
		{"address already in use", []string{"--import", h.file + ".missing"}},
		{"not a directory", []string{"--db-prefix", h.file + "/db/"}},
		{"damaged-weaver.db", []string{"--db-prefix", damaged}},
		{"the file exists and is not a socket", []string{"--http-addr", junk}},
		{"--network-policies: " + junk, []string{"--network-policies", junk}},

		{"--metrics-addr: listen on TCP 127.0.0.1:7000: in use by sleep", []string{"--metrics-addr", "127.0.0.1:7000"}},
		{"--status-addr: listen on TCP :7000: in use by sleep", []string{"--status-addr", ":7000"}},
		{"--dns-listen-address: listen on TCP 127.0.0.53:53: in use by sleep", []string{"--no-dns=false", "--dns-listen-address", "127.0.0.53:53"}},
		{"both use 127.0.0.1:6782", []string{"--status-addr", "127.0.0.1:6782", "--metrics-addr", "127.0.0.1:6782"}},
		{"--allow-tcp-control", []string{"--http-addr", "127.0.0.1:7001"}},
		{"--allow-open-proxy", []string{"--proxy", "-H", "tcp://127.0.0.1:12375"}},
		{"not a loopback address", []string{"--weave-addr", h.underlay.String() + ":6784"}},

		{"weave..local", []string{"--no-dns=false", "--dns-domain", "weave..local"}},
		{junk + ".missing", []string{"--no-dns=false", "--resolv-conf", junk + ".missing"}},
		{"none of the overlays fastdp is available in mode bridge", []string{"--overlays", "fastdp"}},
		{"--plugin-mesh-socket", []string{"--plugin", "--plugin-mesh-socket", junk + "/plugin.sock"}},

		// Without Open vSwitch the kernel refuses this mode, and otherwise Weave Net's bridge is in the way.
		{"Weave Net is still running", []string{"--mode", "fastdp"}},
	}
	if lab.Missing(lab.OpenVSwitch) != nil {
		mistakes = append(mistakes, mistake{"mode bridged_fastdp: no Open vSwitch", []string{"--mode", "bridged_fastdp", "--mtu", "1376"}})
	}

	// The race detector needs dynamic linking, which rules out the proxy before its flags are checked.
	if labtest.RaceEnabled {
		mistakes = append(mistakes, mistake{"not statically linked", []string{"--proxy"}})
	} else {
		mistakes = append(mistakes,
			mistake{"exists and is not a socket", []string{"--proxy", "-H", junk}},
			mistake{"proxy certificate", []string{"--proxy", "-H", "tcp://127.0.0.1:12375", "--tlsverify", "--tlscert", junk, "--tlskey", junk}},
		)
	}

	for _, mistake := range mistakes {
		m.refuse(h, mistake.says, mistake.flags...)
	}

	// Weave Net's own ports are no obstacle, even beside another program on the same port.
	dnsOfWeaveNet, err := h.Listen("tcp", "127.0.0.1:53")
	require.NoError(t, err)
	defer dnsOfWeaveNet.Close()
	stop := h.stop
	h.stop = func() {
		_ = statusOfWeaveNet.Close()
		_ = dnsOfWeaveNet.Close()
		stop()
	}
	h.args = append(h.args, "--status-addr", "127.0.0.1:6782", "--no-dns=false", "--dns-listen-address", "127.0.0.1:53")
	m.step("to Overweave", h, h.replaceWeaveNet)
	require.Equal(t, h.name, h.report().Router.Name)
}

// TestReplaceUnencryptedWeaveNet makes the mistakes that are possible only if Weave Net has no password.
func TestReplaceUnencryptedWeaveNet(t *testing.T) {
	t.Parallel()
	m, h := newWeavePair(t, "")
	m.refuse(h, "a password is set, but Weave Net has none", "--password", weavePassword)

	// The host has run Overweave with a password, and has then returned to a Weave Net without a password.
	h.stop()
	daemon := h.start("--import", h.file, "--password", weavePassword)
	h.report()
	end(t, daemon, syscall.SIGTERM)
	out, err := h.downgradeCommand().CombinedOutput()
	require.NoError(t, err, string(out))
	h.runWeaveNet()
	m.refuse(h, "the previous run had a password")

	h.args = append(h.args, "--min-security", "none")
	m.step("to Overweave", h, h.replaceWeaveNet)
}

// TestReplaceWithFilesOfAnotherPeer checks that files from an experiment do not keep the daemon from importing Weave Net's data.
func TestReplaceWithFilesOfAnotherPeer(t *testing.T) {
	t.Parallel()
	m, h := newWeavePair(t, "")

	experiment := h.start("--port", "7783", "--weave-bridge", "experiment", "--ipalloc-init", "consensus=1", "--expose")
	waitFor(t, func() bool { return len(h.report().Bridge.Addresses) > 0 })
	end(t, experiment, syscall.SIGTERM)
	at(t, h.Namespace, "experiment", netlink.LinkDel)

	m.refuse(h, "belongs to another peer")
}

// TestReplaceOverlappingRange uses a host without containers, because containers make a daemon tolerate the overlap.
func TestReplaceOverlappingRange(t *testing.T) {
	t.Parallel()
	h := newWeaveCluster(t, 1)[0]
	at(t, h.container, "ethwe", netlink.LinkDel)
	h.runWeaveNet()
	at(t, h.Namespace, "lo", func(l netlink.Link) error {
		_, subnet, _ := net.ParseCIDR("fd00:1::/64")
		return netlink.RouteAdd(&netlink.Route{LinkIndex: l.Attrs().Index, Dst: subnet})
	})

	engine := newWeaveEngine(t, h.dir)
	h.fails("overlaps with a route", h.replaceFlags(engine, "--ipalloc-range", "10.32.0.0/12,fd00:1::/48")...)
	require.Empty(t, engine.changed())
}

// TestFailureAfterTheKill takes a port while Weave Net exits, and then follows the advice in the error.
func TestFailureAfterTheKill(t *testing.T) {
	t.Parallel()
	m, h := newWeavePair(t, weavePassword)
	stop := h.stop
	h.stop = func() {
		h.holdPort("127.0.0.1:5353")
		stop()
	}

	m.step("and back to Weave Net", h, func() {
		h.killWeaveNet(func(engine *weaveEngine) {
			cmd := h.command(h.replaceFlags(engine, "--no-dns=false", "--dns-listen-address", "127.0.0.1:5353")...)
			out, err := cmd.CombinedOutput()
			require.Error(t, err)
			require.Contains(t, string(out), "address already in use")
			require.Contains(t, string(out), "Weave Net has been stopped")
			require.Contains(t, string(out), "`weaver downgrade --db-prefix=\""+filepath.Join(h.dir, "db-")+"\"`")
		})

		out, err := h.downgradeCommand().CombinedOutput()
		require.NoError(t, err, string(out))
		require.Contains(t, string(out), "weave launch --name "+h.name.String())
		h.runWeaveNet()
	})
}
