//go:build kubernetes

package addon_test

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/cni"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/kube"
)

// A machine is a node of a [rig]. It has its own /run, /var/lib, machine ID and boot ID.
type machine struct {
	*lab.Host           // a new namespace for each boot; nil while the machine is off
	link      *lab.Link // to the site

	name   string
	addr   netip.Addr
	id     string // the machine ID, which takes effect at the next boot
	weaver string // the binary that start runs

	// weaveNetManifest makes start use the command of Weave Net's manifest.
	weaveNetManifest bool
	// hidePods makes start hide the pods' namespaces and processes from the add-on, as Weave Net's manifest does.
	hidePods bool

	rig     *rig
	site    *site
	cluster *controlPlane
	dir     string // holds run, lib for /var/lib, and host for the CNI directories

	addon  *lab.Cmd
	exited chan struct{} // closed when addon has exited
}

// machine boots a new machine with the address k. It belongs to no cluster yet.
func (s *site) machine(name string, k int) *machine {
	r := s.rig
	m := &machine{name: name, addr: s.address(k), weaver: r.weaver, rig: r, site: s}
	m.dir = filepath.Join(r.dir, r.uniqueName(name))
	m.id = fmt.Sprintf("%.16x", sha256.Sum256([]byte(filepath.Base(m.dir))))

	r.t.Cleanup(func() {
		if r.t.Failed() {
			m.explain()
		}
	})
	m.boot()
	return m
}

// path returns where the test finds one of the machine's files, such as "lib/weave".
func (m *machine) path(name string) string { return filepath.Join(m.dir, name) }

func (m *machine) write(name, content string) {
	require.NoError(m.rig.t, os.MkdirAll(filepath.Dir(m.path(name)), 0o755))
	require.NoError(m.rig.t, os.WriteFile(m.path(name), []byte(content), 0o644))
}

// boot switches the machine on. It does not start the add-on.
func (m *machine) boot() {
	m.write("run/boot_id", rand.Text()+"\n")
	m.write("lib/dbus/machine-id", m.id+"\n")
	for _, dir := range []string{"run/netns", "lib/weave", "host/opt/cni/bin", "host/etc/cni/net.d"} {
		require.NoError(m.rig.t, os.MkdirAll(m.path(dir), 0o755))
	}

	m.Host = m.rig.host(m.name)
	m.link = m.site.connect(m.Host, int(m.addr.As4()[3]))
}

// powerOff cuts the power, so the add-on cannot say goodbye. The machine's Pod objects remain.
func (m *machine) powerOff() {
	m.rig.sh(m.Namespace, "ip link delete eth0")
	m.stop(syscall.SIGKILL)

	require.NoError(m.rig.t, os.RemoveAll(m.path("run")))
	m.Host = nil
}

func (m *machine) reboot() {
	m.powerOff()
	m.boot()
}

// wipe erases the disk of a machine that is off. The machine keeps its ID.
func (m *machine) wipe() { require.NoError(m.rig.t, os.RemoveAll(m.dir)) }

// enter is a script that mounts the files of the machine in the directory $0, and runs its arguments.
const enter = `mount -n --bind "$0/run" /run
mount -n --bind "$0/lib" /var/lib
mount -n --bind /run/boot_id /proc/sys/kernel/random/boot_id
[ ! -e /etc/machine-id ] || mount -n --bind /var/lib/dbus/machine-id /etc/machine-id
exec "$@"`

// command returns a command that sees the machine's network and files. Of the test's environment it
// inherits only PATH.
func (m *machine) command(ctx context.Context, program string, args ...string) *lab.Cmd {
	cmd := m.Command(ctx, "unshare", append([]string{"--mount", "sh", "-ec", enter, m.dir, program}, args...)...)
	cmd.Env = []string{m.rig.searchPath()}
	return cmd
}

// sh runs a shell script on the machine, and returns its output.
func (m *machine) sh(script string) string {
	m.rig.t.Helper()
	out, err := m.command(m.rig.t.Context(), "sh", "-ec", script).CombinedOutput()
	require.NoError(m.rig.t, err, "%s: %s", script, out)
	return string(out)
}

// start starts the add-on with further variables, given as NAME=VALUE. Nothing restarts it. As in our
// manifest, the working tree's add-on gets --min-security=none if the variables have no password.
func (m *machine) start(env ...string) *machine {
	t := m.rig.t
	t.Helper()
	require.False(t, m.running(), "the add-on of %s runs already", m.name)

	ca, err := os.ReadFile(m.cluster.CAFile())
	require.NoError(t, err)
	m.write("run/secrets/kubernetes.io/serviceaccount/ca.crt", string(ca))
	m.write("run/secrets/kubernetes.io/serviceaccount/token", m.cluster.token)

	log, err := os.OpenFile(m.dir+".log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	require.NoError(t, err)
	defer log.Close()

	args := []string{"cluster", "run"}
	setsPassword := func(v string) bool { return strings.HasPrefix(v, "WEAVE_PASSWORD=") }
	if m.weaver == m.rig.weaver && !slices.ContainsFunc(env, setsPassword) {
		args = append(args, "--min-security=none")
	}

	// The lab kills the add-on, after explain has asked for its status.
	cmd := m.command(context.Background(), m.weaver, args...)
	if m.weaveNetManifest {
		launcher := filepath.Join(t.TempDir(), "launch.sh")
		require.NoError(t, os.Symlink(m.weaver, launcher))
		cmd = m.command(context.Background(), launcher)
		if m.hidePods {
			const hide = `mount -n -t tmpfs tmpfs /run/netns; exec "$0"`
			cmd = m.command(context.Background(), "unshare", "--pid", "--kill-child", "--mount-proc", "sh", "-ec", hide, launcher)
		}
	}
	cmd.Stdout, cmd.Stderr = log, log
	cmd.Env = slices.Concat(cmd.Env, []string{
		"HOSTNAME=" + m.name,
		"HOST_ROOT=" + m.path("host"),
		"DB_PREFIX=/var/lib/weave/weave-net",
		"KUBERNETES_SERVICE_HOST=" + m.cluster.Addr.String(),
		fmt.Sprint("KUBERNETES_SERVICE_PORT=", kube.APIPort),
	}, env)
	require.NoError(t, cmd.Start())

	exited := make(chan struct{})
	go func() {
		_ = cmd.Wait() // the log says why it exited
		close(exited)
	}()
	m.addon, m.exited = cmd, exited
	return m
}

// stop sends a signal to the add-on if it runs, and waits until it has exited.
func (m *machine) stop(signal syscall.Signal) {
	if m.running() {
		_ = m.addon.Process.Signal(signal) // it may just have exited
		<-m.exited
	}
}

func (m *machine) running() bool {
	select {
	case <-m.exited:
		return false
	default:
		return m.addon != nil
	}
}

// log returns the output of all runs of the add-on.
func (m *machine) log() string {
	text, err := os.ReadFile(m.dir + ".log")
	require.NoError(m.rig.t, err)
	return string(text)
}

// cli runs a weaver command, such as "status problems", against the add-on.
func (m *machine) cli(args string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	out, err := m.command(ctx, m.weaver, append(strings.Fields(args), "--http-addr", cni.ClusterSocket)...).CombinedOutput()
	return string(out), err
}

// awaitOutput waits until a weaver command prints a text.
func (m *machine) awaitOutput(args, want string) {
	m.rig.t.Helper()
	m.rig.until(m.name+": weaver "+args, func() error {
		out, _ := m.cli(args) // problems change the exit code
		return contains(out, want)
	})
}

func contains(text, want string) error {
	if !strings.Contains(text, want) {
		return fmt.Errorf("no %q in:\n%s", want, text)
	}
	return nil
}

// probe requests a path from the port 6784, as the kubelet does. The error includes the response.
func (m *machine) probe(path string) error {
	client := http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{DialContext: m.DialContext, DisableKeepAlives: true}}
	response, err := client.Get("http://127.0.0.1:6784" + path)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusOK {
		body, _ := io.ReadAll(response.Body) // it only adds detail
		return fmt.Errorf("%s: %s: %s", path, response.Status, body)
	}
	return nil
}

// ready returns nil if the readiness probe passes, and the runtime would find a CNI configuration.
func (m *machine) ready() error {
	if err := m.probe("/ready"); err != nil {
		return err
	}
	_, err := os.Stat(m.path("host/etc/cni/net.d/10-weave.conflist"))
	return err
}

// await waits until machines are ready and are listed in their cluster's ConfigMap.
func (r *rig) await(machines ...*machine) {
	r.t.Helper()
	for _, m := range machines {
		r.until(m.name+" is ready", func() error {
			require.True(r.t, m.running(), "the add-on of %s has exited", m.name)
			return m.ready()
		})
		r.until(m.name+" is registered", m.registered)
	}
}

func (m *machine) registered() error {
	out, err := m.cluster.Kubectl(m.rig.t.Context(), "", "get", "--raw", "/api/v1/namespaces/kube-system/configmaps/weave-net")
	if err == nil && !strings.Contains(out, `NodeName\":\"`+m.name+`\"`) {
		return fmt.Errorf("%s is not in %s", m.name, out)
	}
	return err
}

// explain logs the add-on's output and state.
func (m *machine) explain() {
	m.rig.logTail(m.dir + ".log")
	if !m.running() {
		return
	}

	for _, args := range []string{"status problems", "status connections", "status ipam"} {
		out, _ := m.cli(args) // the output includes the error
		m.rig.t.Logf("%s: weaver %s:\n%s", m.name, args, out)
	}
}
