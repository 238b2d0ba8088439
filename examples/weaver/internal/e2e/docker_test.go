//go:build docker

package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/docker"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// engines are the hosts with Docker that the tests of this package share: two of each generation, connected by a switch. They are
// started when a test needs them. A test has them for itself, and leaves them without containers, networks and daemon.
var engines = map[docker.Generation]*enginePair{docker.Old: {}, docker.Previous: {}, docker.Current: {}}

type enginePair struct {
	mu    sync.Mutex // held by a test
	lab   *lab.Lab
	dir   string
	hosts []*docker.Host
}

const engineTime = 3 * time.Minute

// generations are the engines that most tests use.
var generations = []docker.Generation{docker.Old, docker.Current}

// eachEngine runs a test with a number of hosts, one or two, with engines of each generation.
func eachEngine(t *testing.T, number int, test func(t *testing.T, h []*host)) {
	for _, g := range generations {
		t.Run(string(g), func(t *testing.T) {
			t.Parallel()
			test(t, withEngines(t, g, number))
		})
	}
}

func withEngines(t *testing.T, g docker.Generation, number int) (hosts []*host) {
	t.Helper()
	labtest.Require(t)
	labtest.RequireUsers(t)
	if err := g.Missing(); err != nil {
		labtest.Unavailable(t, err)
	}
	p := engines[g]
	p.mu.Lock()
	t.Cleanup(p.mu.Unlock)
	require.NoError(t, p.start(g, number))
	for i := range number {
		h := p.host(t, i, number)
		hosts = append(hosts, h)
		t.Cleanup(h.clean)
	}
	return hosts
}

// host returns the host with index i, with the flags for a cluster of number hosts.
func (p *enginePair) host(t *testing.T, i, number int) *host {
	d, dir := p.hosts[i], labtest.TempDir(t)
	return &host{Host: d.Host, t: t, dir: dir, docker: d, args: []string{
		"launch", "--host", fmt.Sprintf("10.0.0.%d", i+1), "--name", fmt.Sprintf("0a:00:00:00:00:%02x", i+1), "--log-level", "warning",
		"--http-addr", filepath.Join(dir, "sock"), "--db-prefix", filepath.Join(dir, "db-"), "--import=", "--plugin",
		"--ipalloc-init", fmt.Sprintf("consensus=%d", number),
	}}
}

func (p *enginePair) start(g docker.Generation, number int) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), engineTime)
	defer cancel()
	if p.lab == nil {
		if err := p.open(g); err != nil {
			return err
		}
	}
	for _, h := range p.hosts[:number] {
		if err := h.StartEngine(ctx); err != nil {
			return err
		}
	}
	return nil
}

// open creates both hosts, without engines.
func (p *enginePair) open(g docker.Generation) (err error) {
	if p.lab, err = lab.New(); err != nil {
		return err
	}
	if p.dir, err = os.MkdirTemp("", "weaver-docker-"); err != nil {
		return err
	}
	for _, name := range []string{"a", "b"} {
		dir := filepath.Join(p.dir, name)
		h, err := p.lab.Host(name)
		if err == nil {
			err = os.Mkdir(dir, 0o755)
		}
		if err != nil {
			return err
		}
		d, err := docker.NewHost(h, g, dir)
		if err != nil {
			return err
		}
		p.hosts = append(p.hosts, d)
	}
	_, err = p.lab.Link(p.hosts[0].Host, p.hosts[1].Host, lab.LinkConfig{A: netip.MustParsePrefix("10.0.0.1/24"), B: netip.MustParsePrefix("10.0.0.2/24")})
	return err
}

func init() {
	closeEngines = func() {
		for _, p := range engines {
			p.close()
		}
	}
}

func (p *enginePair) close() {
	for _, h := range p.hosts {
		if err := h.Close(); err != nil {
			fmt.Fprintln(os.Stderr, err)
		}
	}
	if p.lab != nil {
		_ = p.lab.Close()
		_ = os.RemoveAll(p.dir)
	}
}

// clean removes what a test has left on a host. The daemon may have ended before.
func (h *host) clean() {
	ctx, cancel := context.WithTimeout(context.Background(), engineTime)
	defer cancel()
	out, err := h.docker.Command(ctx, "sh", "-c", `docker ps -aq | xargs -r docker rm -fv && docker network prune -f`).CombinedOutput()
	if err != nil {
		h.t.Errorf("cleaning %s: %v: %s", h.Name(), err, out)
	}
	if h.t.Failed() {
		log, _ := os.ReadFile(h.docker.Log())
		h.t.Logf("the end of the engine's log on %s:\n%s", h.Name(), log[max(0, len(log)-4000):])
	}
}

// pluginRetries returns the lines of the engine's log in which it waits for a plugin that has not responded.
func (h *host) pluginRetries() []string {
	h.t.Helper()
	log, err := os.ReadFile(h.docker.Log())
	require.NoError(h.t, err)
	return regexp.MustCompile(`Unable to (connect to|locate) plugin.*`).FindAllString(string(log), -1)
}

// run runs a command on a host with Docker, which must succeed, and returns its output without the final newline.
func (h *host) run(name string, args ...string) string {
	h.t.Helper()
	ctx, cancel := context.WithTimeout(h.t.Context(), engineTime)
	defer cancel()
	out, err := h.docker.Command(ctx, name, args...).CombinedOutput()
	require.NoError(h.t, err, "%s %s: %s", name, strings.Join(args, " "), out)
	return strings.TrimSpace(string(out))
}

func (h *host) stop(daemon *lab.Cmd, signal syscall.Signal) {
	h.t.Helper()
	require.NoError(h.t, h.docker.Signal(daemon, signal))
	_ = daemon.Wait()
}

// container returns a container's own view: the output of a command in it.
func (h *host) in(container string, command ...string) string {
	h.t.Helper()
	return h.run("docker", append([]string{"exec", container}, command...)...)
}

// lookUp returns the output of nslookup in a container. A query that times out does not fail the
// test, so lookUp can be polled.
func (h *host) lookUp(container, name string) string {
	out, _ := h.docker.Command(h.t.Context(), "docker", "exec", container, "nslookup", "-type=a", name).CombinedOutput()
	return string(out)
}

// reaches waits until a container gets an answer from a name or an address.
func (h *host) reaches(container, to string) {
	h.t.Helper()
	waitFor(h.t, func() bool {
		return h.docker.Command(h.t.Context(), "docker", "exec", container, "ping", "-c1", "-W2", to).Run() == nil
	})
}

// hasNetwork waits until the daemon has created its Docker network.
func (h *host) hasNetwork() {
	h.t.Helper()
	waitFor(h.t, func() bool {
		return h.docker.Command(h.t.Context(), "docker", "network", "inspect", "weave").Run() == nil
	})
}
