//go:build docker

package e2e

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestDockerIPv6 connects containers of the default network, of a network created with --ipv6 and of
// the proxy, on two hosts.
func TestDockerIPv6(t *testing.T) {
	t.Parallel()
	eachEngine(t, 2, func(t *testing.T, hosts []*host) {
		a, b := hosts[0], hosts[1]
		a.start("--ipv6", "10.0.0.2")
		b.startProxy("--ipv6", "10.0.0.1")
		a.hasNetwork()
		b.hasNetwork()
		address6 := func(h *host, container string) netip.Addr {
			fields := strings.Fields(h.in(container, "ip", "-6", "-o", "addr", "show", "scope", "global"))
			require.Greater(t, len(fields), 3)
			return netip.MustParsePrefix(fields[3]).Addr()
		}
		a.run("docker", "run", "-d", "--name", "web", "--network", "weave", "busybox", "sleep", "1000")
		b.run("docker", viaProxy, "run", "-d", "--name", "db", "busybox", "sleep", "1000")
		web, db := address6(a, "web"), address6(b, "db")
		a.reaches("web", db.String())
		b.reaches("db", web.String())
		waitFor(t, func() bool { return slices.Contains(a.addressesOf("db.weave.local."), db) })

		b.run("docker", "network", "create", "--driver", "weavemesh", "--ipam-driver", "weavemesh", "--opt", "default-network", "--ipv6", "six")
		b.run("docker", "run", "-d", "--name", "cache", "--hostname", "cache.weave.local", "--network", "six", "busybox", "sleep", "1000")
		cache := address6(b, "cache")
		a.reaches("web", cache.String())
		waitFor(t, func() bool { return slices.Contains(a.addressesOf("cache.weave.local."), cache) })

		b.run("docker", "rm", "-f", "cache", "db")
		waitFor(t, func() bool { return b.report().IPv6.Active == 0 && len(a.addressesOf("cache.weave.local.")) == 0 })
	})
}
