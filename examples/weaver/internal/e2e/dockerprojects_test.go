//go:build docker

package e2e

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/lab/docker"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
	"github.com/overweave/overweave/mesh/overlay"
)

// projectFile is the Compose file of every project on every host. The first process of web looks up db at once.
const projectFile = `
services:
  web:
    image: busybox
    command: sh -c 'nslookup -type=a db. > /tmp/first; touch /tmp/done; exec sleep 1000'
  db:
    image: busybox
    command: sleep 1000
networks:
  default:
    driver: weavemesh
    driver_opts:
      network: ${COMPOSE_PROJECT_NAME}
    internal: ${INTERNAL}
    ipam:
      driver: weavemesh
`

// ipamOptions completes projectFile. Compose 2.0 to 5.1 drops this part.
const ipamOptions = `      options:
        network: ${COMPOSE_PROJECT_NAME}
`

// dockerTenant returns the first endpoint of a container in a named network.
func (h *host) dockerTenant(container string) *tenant {
	c, netns := &tenant{}, h.run("docker", "inspect", "--format", "{{.NetworkSettings.SandboxKey}}", container)
	waitFor(h.t, func() bool {
		list := h.report().Attachments
		i := slices.IndexFunc(list, func(att api.Attachment) bool { return att.NetNS == netns && len(att.Names) > 0 })
		if i >= 0 {
			c.att = list[i]
		}
		return i >= 0
	})
	ns, err := namespace.Open(h.docker.Resolve(strings.TrimPrefix(netns, "/var")))
	require.NoError(h.t, err)
	defer ns.Close()
	c.rawSocket = openRawOn(h.t, ns.Do, "ethwe0")
	c.mac, err = overlay.ParseMAC(h.in(container, "cat", "/sys/class/net/ethwe0/address"))
	require.NoError(h.t, err)
	return c
}

// TestDockerProjects runs two Compose projects with the same service names on two hosts. The project blog
// has an internal network, and the host a is exposed, so that its route overlaps every subnet. On each host, one
// project lacks the IPAM option.
//
//	a: shop-web, blog-web === shop-db, blog-db :b
func TestDockerProjects(t *testing.T) {
	t.Parallel()
	for generation, path := range map[docker.Generation][2]string{docker.Old: {"bridge", "sleeve2"}, docker.Current: {"bridged_vxlan", "fastdp2"}} {
		t.Run(string(generation), func(t *testing.T) {
			t.Parallel()
			labtest.RequirePath(t, toolbox.Compose())
			hosts := withEngines(t, generation, 2)
			testProjects(t, hosts[0], hosts[1], path[0], path[1])
		})
	}
}

// resetAfterTest removes the daemons' devices and rules, because the next test uses the same hosts.
func resetAfterTest(t *testing.T, hosts ...*host) {
	t.Cleanup(func() {
		for _, h := range hosts {
			out, err := h.docker.Command(context.Background(), weaverPath(t), "reset", "--http-addr", h.socket(), "--db-prefix", filepath.Join(h.dir, "db-")).CombinedOutput()
			require.NoError(t, err, string(out))
		}
	})
}

func testProjects(t *testing.T, a, b *host, mode, carrier string) {
	resetAfterTest(t, a, b)
	flags := []string{"10.0.0.2", "--mode", mode, "--expose", "--ipv6"}
	daemon := a.start(flags...)
	b.start("10.0.0.1", "--mode", mode, "--ipv6")
	awaitOverlay(t, carrier, &member{host: a}, &member{host: b})
	waitFor(t, func() bool { return len(a.report().Bridge.Addresses) > 0 })
	compose := func(h *host, project string, args ...string) {
		file := filepath.Join(h.dir, "compose.yaml")
		text := projectFile
		if (h == a) == (project == "shop") {
			text += ipamOptions
		}
		require.NoError(t, os.WriteFile(file, []byte(text), 0o644))
		internal := map[string]string{"shop": "INTERNAL=false", "blog": "INTERNAL=true"}[project]
		h.run("env", append([]string{internal, docker.Compose, "-f", file, "-p", project}, args...)...)
	}
	var pairs [][2]*tenant
	for _, project := range []string{"shop", "blog"} {
		compose(b, project, "up", "-d", "db")
		waitFor(t, func() bool { return len(a.addressesOf("db."+project+".weave.local.")) == 1 })
		compose(a, project, "up", "-d", "web")
		pairs = append(pairs, [2]*tenant{a.dockerTenant(project + "-web-1"), b.dockerTenant(project + "-db-1")})
	}
	shopDB, blogDB := pairs[0][1].addr(0).String(), pairs[1][1].addr(0).String()
	lookUp := func(container, name string) string {
		out, _ := a.docker.Command(t.Context(), "docker", "exec", container, "nslookup", "-type=a", "-timeout=1", name).CombinedOutput()
		return string(out)
	}
	for container, db := range map[string][2]string{"shop-web-1": {shopDB, blogDB}, "blog-web-1": {blogDB, shopDB}} {
		a.reaches(container, "db")
		waitFor(t, func() bool { return strings.Contains(a.in(container, "ls", "/tmp"), "done") })
		first := a.in(container, "cat", "/tmp/first")
		require.Contains(t, first, db[0])
		require.NotContains(t, first, db[1])
	}
	b.reaches("blog-db-1", "web")
	require.NotContains(t, lookUp("blog-web-1", "db.shop.weave.local."), shopDB)
	requireApart(t, pairs...)
	require.Empty(t, slices.Concat(a.report().NetworkWarnings, b.report().NetworkWarnings))
	testRollingUpdate(t, a, b)

	// A container may join several networks, and still gets the names of Docker's own networks.
	a.run("docker", "network", "create", "local")
	a.run("docker", "run", "-d", "--name", "cache", "--network", "local", "busybox", "sleep", "1000")
	a.run("docker", "network", "connect", "blog_default", "shop-web-1")
	a.run("docker", "network", "connect", "local", "shop-web-1")
	a.reaches("shop-web-1", "db.blog.weave.local")
	a.reaches("shop-web-1", "db.shop.weave.local")

	a.run("docker", "network", "create", "-d", "weavemesh", "--ipam-driver", "weavemesh", "--ipam-opt", "network=six", "--ipv6", "six")
	a.run("docker", "run", "-d", "--name", "dual", "--network", "six", "busybox", "sleep", "1000")
	waitFor(t, func() bool { return len(b.addressesOf("dual.six.weave.local.")) == 2 })

	b.run("docker", "network", "create", "-d", "weavemesh", "--ipam-driver", "weavemesh", "--opt", "network=six", "--ipv6", "six")
	b.run("docker", "run", "-d", "--name", "second", "--network", "six", "busybox", "sleep", "1000")
	waitFor(t, func() bool { return len(a.addressesOf("second.six.weave.local.")) == 2 })
	b.reaches("second", "dual")

	a.stop(daemon, syscall.SIGKILL)
	a.start(flags...)
	a.run("docker", "restart", "-t0", "blog-web-1")
	a.reaches("blog-web-1", "db")
	a.reaches("shop-web-1", "cache")

	for says, args := range map[string][]string{
		"--ipam-driver weavemesh":           nil,
		"names no isolated network":         {"--ipam-driver", "weavemesh"},
		"would not be isolated":             {"--ipam-driver", "weavemesh", "--subnet", "10.33.0.0/24"},
		"blog_default already uses":         {"--ipam-driver", "weavemesh", "--opt", "network=blog"},
		"needs the IPAM option network too": {"--ipam-driver", "weavemesh", "--subnet", "10.33.0.0/24", "--opt", "network=x"},
		"unknown IPAM option":               {"--ipam-driver", "weavemesh", "--ipam-opt", "netwrok=x"},
		"belongs to the isolated network":   {"--ipam-driver", "weavemesh", "--subnet", pairs[0][0].att.Addresses[0].Masked().String()},
		"shop_default already uses":         {"--ipam-driver", "weavemesh", "--ipam-opt", "network=shop"},
		"already exists with the subnets ":  {"--ipam-driver", "weavemesh", "--ipam-opt", "network=shop", "--subnet", "10.33.0.0/24"},
	} {
		out, err := a.docker.Command(t.Context(), "docker", slices.Concat([]string{"network", "create", "-d", "weavemesh"}, args, []string{"bad"})...).CombinedOutput()
		require.Error(t, err)
		require.Contains(t, string(out), says)
	}
	a.refuses("in use", "network", "remove", "blog")
	a.run("sh", "-c", "docker rm -f $(docker ps -q)")
	compose(b, "blog", "down", "--timeout", "0")
	a.says("network", "remove", "blog")
}
