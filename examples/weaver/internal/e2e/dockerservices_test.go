//go:build docker

package e2e

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/lab/docker"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// serviceFile adds nginx and its backends to the project shop. A backend listens only a second after its
// start. After its stop signal it keeps serving until the test lets it go, instead of for a fixed time.
const serviceFile = `
services:
  proxy:
    image: busybox
    user: "65534"
    volumes: ["./nginx:/nginx"]
    command: /nginx/ld.so --library-path /nginx /nginx/nginx -e stderr -c /nginx/nginx.conf
  app:
    image: busybox
    labels:
      overweave.service: app
    healthcheck:
      test: test ! -e /tmp/sick && wget -qO- http://127.0.0.1/
      interval: 1s
      retries: 1
    stop_signal: SIGQUIT
    stop_grace_period: 5m
    command: sh -c 'trap true QUIT; hostname > /tmp/index.html; mkfifo /tmp/end; sleep 1; httpd -h /tmp; until cat /tmp/end; do :; done'
networks:
  default:
    name: shop_default
    external: true
`

// nginxConfig resolves the name once, when nginx starts. With one address, nginx does not retry a request.
const nginxConfig = `
daemon off; master_process off; pid /dev/shm/pid; error_log stderr; events {}
http {
	access_log off;
	client_body_temp_path /dev/shm/1; proxy_temp_path /dev/shm/2; fastcgi_temp_path /dev/shm/3; uwsgi_temp_path /dev/shm/4; scgi_temp_path /dev/shm/5;
	server { listen 8080; location / { proxy_pass http://app; } }
}
`

// copyNginx puts nginx, its libraries and its configuration into a directory that a container can mount.
func copyNginx(t *testing.T, dir string) {
	program, err := toolbox.Docker20().Path("root/usr/sbin/nginx")
	require.NoError(t, err)
	copyProgram(t, dir, program)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "nginx.conf"), []byte(nginxConfig), 0o644))
}

// copyProgram copies a program and its libraries into a directory. The dynamic linker is called ld.so there.
func copyProgram(t *testing.T, dir, program string) {
	unpacked, _ := filepath.Glob(filepath.Join(program, "../../../*/*-linux-gnu"))
	more, _ := filepath.Glob(filepath.Join(program, "../../lib/*-linux-gnu"))
	ldd := exec.Command("ldd", program)
	ldd.Env = append(os.Environ(), "LD_LIBRARY_PATH="+strings.Join(append(unpacked, more...), ":"))
	out, err := ldd.Output()
	require.NoError(t, err)
	require.NoError(t, os.MkdirAll(dir, 0o755))
	for _, path := range append(regexp.MustCompile(`/\S+`).FindAllString(string(out), -1), program) {
		content, err := os.ReadFile(path)
		require.NoError(t, err)
		name := filepath.Base(path)
		if strings.HasPrefix(name, "ld-") {
			name = "ld.so"
		}
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), content, 0o755))
	}
}

// translatesTo reports whether the rules in a client's namespace have a backend.
func translatesTo(t *testing.T, client *namespace.Handle, backend netip.Addr) bool {
	list := exec.CommandContext(t.Context(), labtest.RequireTool(t, "nft", "nftables"), "list", "ruleset")

	var rules []byte
	require.NoError(t, client.Do(func() (err error) {
		rules, err = list.Output()
		return err
	}))
	return regexp.MustCompile(`\b` + regexp.QuoteMeta(backend.String()) + `\b`).Match(rules)
}

// testRollingUpdate replaces the three backends of nginx one by one under load. No request may fail.
func testRollingUpdate(t *testing.T, a, b *host) {
	const app = "app.shop.weave.local"
	compose := func(h *host, args ...string) {
		file := filepath.Join(h.dir, "service.yaml")
		require.NoError(t, os.WriteFile(file, []byte(serviceFile), 0o644))
		h.run(docker.Compose, append([]string{"-f", file, "-p", "rolling", "up", "-d", "--no-recreate"}, args...)...)
	}
	compose(a, "app")
	compose(b, "--scale", "app=2", "app")
	for _, c := range []struct {
		*host
		name string
	}{{a, "rolling-app-1"}, {b, "rolling-app-1"}, {b, "rolling-app-2"}} { // backends that are all starting count as well
		waitFor(t, func() bool {
			return c.run("docker", "inspect", "--format", "{{.State.Health.Status}}", c.name) == "healthy"
		})
	}
	virtual := a.service(app, 3)[0].Addrs[0]
	copyNginx(t, filepath.Join(a.dir, "nginx"))
	compose(a, "proxy")

	netns := a.run("docker", "inspect", "--format", "{{.NetworkSettings.SandboxKey}}", "rolling-proxy-1")
	ns, err := namespace.Open(a.docker.Resolve(strings.TrimPrefix(netns, "/var")))
	require.NoError(t, err)
	defer ns.Close()
	client := http.Client{Timeout: waitAtMost, Transport: &http.Transport{DialContext: func(_ context.Context, network, address string) (conn net.Conn, err error) {
		err = ns.Do(func() (err error) { conn, err = net.Dial(network, address); return err })
		return conn, err
	}}}
	defer client.CloseIdleConnections()
	get := func() (string, error) {
		response, err := client.Get("http://127.0.0.1:8080/")
		if err != nil {
			return "", err
		}
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		if response.StatusCode != http.StatusOK {
			err = fmt.Errorf("status %s", response.Status)
		}
		return strings.TrimSpace(string(body)), err
	}
	waitFor(t, func() bool { _, err := get(); return err == nil })

	var request sync.Mutex // held during each request
	served := map[string]int{}
	ctx, stop := context.WithCancel(t.Context())
	var load sync.WaitGroup
	defer load.Wait()
	defer stop()
	load.Go(func() {
		for ok := true; ok && ctx.Err() == nil; {
			request.Lock()
			backend, err := get()
			served[backend]++
			request.Unlock()
			ok = assert.NoError(t, err)
		}
	})
	backendsSeen := func() int {
		request.Lock()
		defer request.Unlock()
		return len(served)
	}
	for i, old := range []struct {
		*host
		name, scale string
	}{{a, "rolling-app-1", "app=2"}, {b, "rolling-app-1", "app=3"}, {b, "rolling-app-2", "app=3"}} {
		compose(old.host, "--scale", old.scale, "app")
		waitFor(t, func() bool { return backendsSeen() == 4+i })
		addr := old.dockerTenant(old.name).addr(0)
		waitFor(t, func() bool { return translatesTo(t, ns, addr) })

		stopping := old.docker.Command(t.Context(), "docker", "stop", old.name)
		require.NoError(t, stopping.Start())

		// The daemon lists the remaining backends before it has rewritten the rules of each client.
		a.service(app, 3)
		waitFor(t, func() bool { return !translatesTo(t, ns, addr) })
		backendsSeen() // waits for the request in progress

		_ = old.docker.Command(t.Context(), "docker", "exec", old.name, "sh", "-c", ": > /tmp/end").Run() // ends with the container
		require.NoError(t, stopping.Wait())
		old.run("docker", "rm", old.name)
	}

	// An unhealthy container leaves the service and its shared names, and returns when it has recovered.
	tasks := func(n int) {
		waitFor(t, func() bool {
			return strings.Count(a.lookUp("shop-web-1", "tasks.app."), "Address: 10.") == n
		})
	}
	tasks(3)
	sick := b.dockerTenant("rolling-app-3").addr(0)
	sickID := b.in("rolling-app-3", "hostname")
	b.in("rolling-app-3", "touch", "/tmp/sick")
	require.Equal(t, sick, a.service(app, 2)[0].Standby[0])
	tasks(2)
	require.Contains(t, a.lookUp("shop-web-1", sickID+"."), sick.String(), "no healthy container has that name")
	b.in("rolling-app-3", "rm", "/tmp/sick")
	require.Equal(t, virtual, a.service(app, 3)[0].Addrs[0])
	tasks(3)
	stop()
	load.Wait()
	t.Log("requests by backend:", served)
	require.Contains(t, a.in("shop-web-1", "nslookup", "-type=a", "app."), virtual.String())
	for _, h := range []*host{a, b} {
		h.run("sh", "-c", "docker rm -f $(docker ps -q --filter name=rolling)")
	}
}
