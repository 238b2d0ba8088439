//go:build docker

package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/docker"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// machine is a computer with systemd and Docker, on which a test types commands.
type machine struct {
	*docker.Machine
	t     *testing.T
	lab   *lab.Lab
	lan   *lab.Switch
	addr  netip.Prefix
	boots int
	host  *lab.Host // the network stack of the current boot
	link  *lab.Link

	bootIDs []string // of the boots that requireNewBoot has checked
}

// newMachines returns a machine for each engine. They are switched off, and have the test binary in
// /root/Downloads.
func newMachines(t *testing.T, engines ...docker.Generation) (machines []*machine) {
	labtest.Require(t)
	labtest.RequireUsers(t)
	missing := docker.MachineMissing()
	for _, engine := range engines {
		missing = errors.Join(missing, engine.Missing())
	}
	if missing != nil {
		labtest.Unavailable(t, missing)
	}

	l, err := lab.New()
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, l.Close()) })
	lan, err := l.Switch("lan")
	require.NoError(t, err)
	program, err := os.ReadFile(weaverPath(t))
	require.NoError(t, err)
	for i, engine := range engines {
		d := newDisk(t, i, engine)
		m := &machine{Machine: d, t: t, lab: l, lan: lan, addr: netip.MustParsePrefix(fmt.Sprintf("192.0.2.%d/24", i+1))}
		t.Cleanup(m.close)
		require.NoError(t, os.Mkdir(m.Path("/root/Downloads"), 0o755))
		require.NoError(t, os.WriteFile(m.Path("/root/Downloads/weaver"), program, 0o755))
		machines = append(machines, m)
	}
	return machines
}

// newDisk returns the machine with index i as it is before anything has been installed.
func newDisk(t *testing.T, i int, engine docker.Generation) *docker.Machine {
	disk, err := docker.NewMachine(docker.MachineConfig{
		Name:      fmt.Sprint("host", i+1),
		Engine:    engine,
		Dir:       labtest.TempDir(t),
		Env:       []string{actVariable + "=1"},
		Sandboxed: []string{"weaver.service"},
	})
	require.NoError(t, err)
	return disk
}

func (m *machine) close() {
	if m.t.Failed() && m.link != nil {
		log, _ := m.try("journalctl --output short-precise | grep -v level=info | tail -n 60")
		m.t.Logf("the end of the journal of %s:\n%s", m.addr.Addr(), log)
	}
	require.NoError(m.t, m.PowerOff())
}

func (m *machine) context() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), engineTime)
	m.t.Cleanup(cancel)
	return ctx
}

// boot starts the machine with a new network stack.
func (m *machine) boot() {
	m.t.Helper()
	m.boots++
	host, err := m.lab.Host(fmt.Sprintf("%s boot %d", m.addr, m.boots))
	require.NoError(m.t, err)
	m.host = host
	m.link, err = m.lan.Join(host, m.addr)
	require.NoError(m.t, err)
	// A real network card keeps its MAC address, so its neighbours' ARP entries stay valid.
	mac := fmt.Sprintf("02:00:00:00:00:%02x", m.addr.Addr().As4()[3])
	require.NoError(m.t, host.Command(m.context(), "ip", "link", "set", m.link.Device(host), "address", mac).Run())
	require.NoError(m.t, m.Boot(m.context(), host))
}

// unplug disconnects the network stack of a machine that is off. The stack's kernel state would go on forwarding.
func (m *machine) unplug() {
	require.NoError(m.t, m.link.Cut())
	m.link = nil
}

func (m *machine) shutDown() {
	require.NoError(m.t, m.Shutdown(m.context()))
	m.unplug()
}

func (m *machine) cutPower() {
	require.NoError(m.t, m.PowerOff())
	m.unplug()
}

// try runs a shell command, and returns its output without the final newline.
func (m *machine) try(command string) (string, error) {
	out, err := m.Command(m.context(), "sh", "-ec", command).CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

// sh is like try for a command that must succeed.
func (m *machine) sh(command string) string {
	m.t.Helper()
	out, err := m.try(command)
	require.NoError(m.t, err, "%s: %s", command, out)
	return out
}

// await repeats a command until it succeeds.
func (m *machine) await(command string) {
	m.t.Helper()
	waitFor(m.t, func() bool {
		_, err := m.try(command)
		return err == nil
	})
}

func (m *machine) report() (r api.Report) {
	m.t.Helper()
	require.NoError(m.t, json.Unmarshal([]byte(m.sh("weaver status --json")), &r))
	return r
}

// requireNewBoot checks that the daemon knows the ID of this boot, and that no earlier boot had that ID.
// The daemon writes the ID into the file in which it saves the names of other hosts.
func (m *machine) requireNewBoot() {
	m.t.Helper()
	id := m.sh("cat /proc/sys/kernel/random/boot_id")
	require.NotContains(m.t, m.bootIDs, id)
	m.bootIDs = append(m.bootIDs, id)

	require.Equal(m.t, id, m.sh("cat /proc/$(systemctl show --value --property MainPID weaver)/root/proc/sys/kernel/random/boot_id"))
	m.await("grep -qF " + id + " /var/lib/weaver/*" + nodeext.NamesFile)
}

// TestDockerReboot follows the README and the Docker guide on two machines, and then boots them again
// in both orders, after a shutdown and after a power cut. Nobody types a further command.
func TestDockerReboot(t *testing.T) {
	t.Parallel()

	// The gate runs this case, because it needs nothing but Debian's packages. Compose 1 does not define the
	// variable with the project's name.
	t.Run("debian", func(t *testing.T) {
		t.Parallel()
		testDockerReboot(t, docker.Old, "COMPOSE_PROJECT_NAME=shop docker-compose")
	})

	t.Run("current", func(t *testing.T) {
		t.Parallel()
		labtest.RequirePath(t, toolbox.Compose())
		testDockerReboot(t, docker.Current, docker.Compose+" -p shop")
	})
}

// testDockerReboot runs the given engine on the first machine, and Debian's engine on the second.
func testDockerReboot(t *testing.T, engine docker.Generation, compose string) {
	machines := newMachines(t, engine, docker.Old)
	a, b := machines[0], machines[1]
	project := firstProject(t)
	for _, m := range machines {
		m.boot()
		for _, image := range []string{"nginx", "redis", "busybox"} {
			require.NoError(t, m.Import(m.context(), image, "echo "+image+" >/tmp/index.html; exec httpd -f -h /tmp"))
		}
		require.NoError(t, os.WriteFile(m.Path("/root/compose.yaml"), []byte(project), 0o644))
		m.sh("install -D Downloads/weaver /usr/local/bin/weaver") // instead of "go install"
	}

	a.sh(fromReadme(t, "(umask 077"))
	require.NoError(t, os.WriteFile(b.Path("/root/weaver-password"), []byte(a.sh("cat weaver-password")+"\n"), 0o600))
	b.sh(strings.Replace(fromReadme(t, "weaver install"), "PEER", a.addr.Addr().String(), 1))
	a.sh("systemctl stop docker.service") // so that only its socket listens
	a.sh(strings.Replace(fromReadme(t, "weaver install"), "PEER", b.addr.Addr().String(), 1) + "\n" + fromReadme(t, "docker run -d"))
	b.await(fromReadme(t, "docker run --rm"))
	a.sh(compose + " up -d web")
	b.sh(compose + " up -d db")
	works := func() {
		t.Helper()
		a.await("docker exec $(docker ps --quiet --filter name=shop.web) timeout 2 wget -qO- http://db | grep redis")
		b.await("docker exec $(docker ps --quiet --filter name=shop.db) timeout 2 wget -qO- http://web | grep nginx")
		b.await(fromReadme(t, "docker run --rm") + " | grep nginx")
	}
	works()
	for _, m := range machines {
		m.requireNewBoot()
		m.sh("rm weaver-password")
	}

	reboot := func(first, second *machine) {
		t.Helper()
		for _, m := range []*machine{first, second} {
			m.boot()
			// Docker starts the containers before it reports that it is ready, and without the other host.
			require.Empty(t, m.sh("docker ps --all --filter status=exited --filter status=created --format '{{.Names}} {{.Status}}'"))
			require.NotContains(t, m.sh("journalctl --boot --unit docker"), "Unable to locate plugin")
		}
		works()
		first.requireNewBoot()
		second.requireNewBoot()
	}
	a.shutDown()
	b.shutDown()
	reboot(a, b)
	for _, m := range machines {
		// Docker needs the driver to stop its containers, and to start them.
		last := func(boot, events string) string {
			return m.sh("journalctl --boot " + boot + " --output cat _PID=1 | grep -oE '^(" + events + ")' | tail -n 2 | xargs")
		}
		require.Equal(t, "Stopped docker.service Stopping weaver.service", last("-1", "Stopped docker.service|Stopping weaver.service"))
		require.Equal(t, "Started weaver.service Starting docker.service", last("0", "Started weaver.service|Starting docker.service"))
	}
	a.cutPower()
	b.cutPower()
	reboot(b, a)
}
