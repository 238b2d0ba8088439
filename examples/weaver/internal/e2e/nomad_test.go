//go:build docker && soak

package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// nomadConfig configures a server and client in one process. It turns off everything that would contact
// another service: the update check, the fingerprinters of cloud providers, Consul and Vault.
const nomadConfig = `
data_dir             = "%[1]s/data"
bind_addr            = "127.0.0.1"
disable_update_check = true
advertise {
  http = "127.0.0.1"
  rpc  = "127.0.0.1"
  serf = "127.0.0.1"
}
consul {
  auto_advertise   = false
  server_auto_join = false
  client_auto_join = false
}
server {
  enabled          = true
  bootstrap_expect = 1
}
client {
  enabled           = true
  network_interface = "lo"
  cpu_total_compute = 2000
  cni_path          = "%[1]s/bin"
  cni_config_dir    = "%[1]s"
  options = {
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault"
    "driver.allowlist"     = "docker"
  }
}
plugin "docker" {
  config {
    infra_image = "pause:1"
    gc { image = false }
  }
}
`

// nomadRecipe returns the block of code in a language from the manual.
func nomadRecipe(t *testing.T, language string) string {
	page, err := os.ReadFile("../../../../docs/guides/cni.md")
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(page), "\n## Nomad\n")
	_, rest, found := strings.Cut(section, "```"+language+"\n")
	require.True(t, found)
	block, _, _ := strings.Cut(rest, "```")
	return block
}

// startNomad starts an agent with the files in h.dir, and returns a function that stops it.
func (h *host) startNomad(nomad string) (stop func()) {
	log, err := os.Create(filepath.Join(labtest.TempDir(h.t), "nomad.log"))
	require.NoError(h.t, err)
	defer log.Close()
	agent := h.docker.Command(context.Background(), nomad, "agent", "-config", filepath.Join(h.dir, "agent.hcl"))
	agent.Stdout, agent.Stderr = log, log
	require.NoError(h.t, agent.Start())
	h.t.Cleanup(func() {
		if text, _ := os.ReadFile(log.Name()); h.t.Failed() {
			h.t.Logf("Nomad's log:\n%s", text)
		}
	})
	h.awaitPrints("ready", nomad+" node status -self -t '{{.Status}}'")
	return func() { h.stop(agent, syscall.SIGKILL) }
}

// TestNomad runs the recipe in docs/guides/cni.md on the host a, with a Docker container on the host b as its client.
func TestNomad(t *testing.T) {
	t.Setenv("NOMAD_ADDR", "http://127.0.0.1:4646")
	a, b := privateHosts(t)
	nomad := labtest.RequirePath(t, toolbox.Nomad(), "bin", "nomad")
	for _, h := range []*host{a, b} {
		require.NoError(t, h.docker.StartEngine(t.Context()))
		h.start("10.0.0.1", "10.0.0.2", "--ipalloc-grace=1s")
		t.Cleanup(h.clean)
	}
	a.run("ln", "-s", a.socket(), api.DefaultSocket) // in the host's own /run
	a.run("sh", "-c", `docker tag busybox busybox:1 && docker commit -c 'CMD ["sleep", "1000"]' $(docker create busybox) pause:1`)
	require.NoError(t, os.Mkdir(filepath.Join(a.dir, "bin"), 0o755))
	require.NoError(t, os.Symlink(weaverPath(t), filepath.Join(a.dir, "bin", "weaver")))
	for name, text := range map[string]string{
		"agent.hcl": fmt.Sprintf(nomadConfig, a.dir), "shop.conflist": nomadRecipe(t, "json"), "app.hcl": nomadRecipe(t, "hcl"),
	} {
		require.NoError(t, os.WriteFile(filepath.Join(a.dir, name), []byte(text), 0o644))
	}
	a.says("network", "create", "shop")
	stop := a.startNomad(nomad)
	defer func() { stop() }()
	a.run(nomad, "job", "run", "-detach", filepath.Join(a.dir, "app.hcl"))
	b.run("sh", "-c", "docker network create --driver weavemesh --ipam-driver weavemesh --ipam-opt network=shop shop")
	b.run("sh", "-c", "docker run -d --network shop --name web"+greeter+"web")

	allocations := func() []string {
		return slices.DeleteFunc(a.ids(), func(id string) bool { return !strings.HasPrefix(id, "cni:") })
	}
	check := func() {
		b.service("app.shop.weave.local", 2)
		for _, name := range []string{"app", "hello"} {
			b.awaitPrints("hello", "docker exec web nc -w2 "+name+" 80")
		}
		a.awaitPrints("web", "docker exec $(docker ps -ql -f name=server-) nc -w2 web 80")
	}
	check()
	before := allocations()
	stop()
	stop = a.startNomad(nomad)
	check()
	require.Equal(t, before, allocations(), "a restart of Nomad keeps the allocations")

	a.run(nomad, "job", "stop", "-detach", "app")
	waitFor(t, func() bool { return len(allocations())+len(b.addressesOf("hello.shop.weave.local.")) == 0 })
}
