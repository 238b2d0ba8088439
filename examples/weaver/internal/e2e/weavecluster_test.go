package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

// established waits until a host has a number of established connections.
func (h *cliHost) established(n int) {
	h.t.Helper()
	waitFor(h.t, func() bool { return strings.Count(h.output("status", "connections"), " established ") == n })
}

// attachNew starts a container and attaches it. It returns its address.
func (h *cliHost) attachNew(name string, addresses ...string) string {
	h.t.Helper()
	h.run(name, name+".weave.local")
	return strings.TrimSpace(h.output(append(append([]string{"attach"}, addresses...), name)...))
}

// TestWeaveTargets changes the peers to connect to. The change survives a crash, but not another launch without --resume.
func TestWeaveTargets(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	hosts := cliHosts(t, 3)
	a, b := hosts[0], hosts[1]
	b.alone("--name", "::2")
	a.alone("--name", "::1", "10.0.0.1", "10.0.0.8")
	a.attachNew("a", "10.2.1.1/24")
	b.attachNew("b", "10.2.1.2/24")
	a.prints("10.0.0.1\n10.0.0.8\n", "status", "targets")
	require.False(t, a.reaches("a", "10.2.1.2"))
	a.prints("", "connect", "--replace", "10.0.0.1", "10.0.0.2")
	a.prints("10.0.0.1\n10.0.0.2\n", "status", "targets")
	a.established(1)
	waitFor(t, func() bool { return a.reaches("a", "10.2.1.2") })

	a.prints("", "forget", "10.0.0.1", "10.0.0.7")
	a.prints("", "connect", "10.0.0.3")
	a.killed()
	a.prints("10.0.0.2\n10.0.0.3\n", "status", "targets")
	a.prints("", "stop")
	a.refuses(1, "--resume uses the peers of the previous launch", "launch", "--resume", "10.0.0.1")
	a.launch("--resume", "--name", "::1")
	a.prints("10.0.0.2\n10.0.0.3\n", "status", "targets")
	for range 2 {
		a.prints("", "stop")
		a.alone("--name", "::1", "10.0.0.1", "10.0.0.8")
		a.prints("10.0.0.1\n10.0.0.8\n", "status", "targets")
	}
	a.killed()
	a.prints("10.0.0.1\n10.0.0.8\n", "status", "targets")
}

// TestWeaveChain checks that containers reach each other by way of a host in the middle, which has no allocator, and directly once
// it is gone, unless discovery is off.
func TestWeaveChain(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	for _, discovery := range []string{"--no-discovery=false", "--no-discovery"} {
		hosts := cliHosts(t, 3)
		a, b, c := hosts[0], hosts[1], hosts[2]
		a.launch(discovery, "--name", "::1", "--ipalloc-init", "consensus=2")
		b.launch(discovery, "--name", "::2", "--ipalloc-range=", "10.0.0.1")
		c.launch(discovery, "--name", "::3", "--ipalloc-init", "consensus=2", "10.0.0.2")
		a.attachNew("a")
		to := c.attachNew("c")
		waitFor(t, func() bool { return a.reaches("a", to) })
		if discovery != "--no-discovery" {
			a.established(2)
		}
		b.prints("", "stop")
		if discovery == "--no-discovery" {
			a.established(0)
			require.False(t, a.reaches("a", to))
			continue
		}
		waitFor(t, func() bool { return a.reaches("a", to) })
	}
}

// TestWeaveEncryption checks which connections are encrypted, as status and metrics show it.
func TestWeaveEncryption(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	for _, tt := range []struct {
		trustA, trustB, wants string
	}{{"", "", " encrypted   sleeve"}, {"10.0.0.0/24", "", " encrypted   sleeve"}, {"10.0.0.0/24", "10.0.0.0/24", " unencrypted sleeve"}} {
		hosts := cliHosts(t, 2)
		a, b := hosts[0], hosts[1]
		a.alone("--name", "::1", "--password", "open sesame", "--trusted-subnets="+tt.trustA)
		b.alone("--name", "::2", "--password", "open sesame", "--trusted-subnets="+tt.trustB, "10.0.0.1")
		for _, h := range hosts {
			var line string
			waitFor(t, func() bool {
				line = h.output("status", "connections")
				return strings.Contains(line, " established ") && strings.Contains(line, "mtu=")
			})
			require.Contains(t, line, tt.wants)
			encrypted := map[bool]string{true: "yes"}[tt.wants[1] == 'e']
			metric := fmt.Sprintf(`weave_connections{encryption="%s",state="established",type="sleeve2"} 1`, encrypted)
			waitFor(t, func() bool { return strings.Contains(h.metrics(), metric) })
		}
		a.attachNew("a", "10.2.1.1/24")
		b.attachNew("b", "ip:10.2.1.2/24")
		waitFor(t, func() bool { return a.reaches("a", "10.2.1.2") })
	}
}

// TestWeaveFirstRing checks that addresses are allocated once enough electors are there, and that nothing else needs a ring.
func TestWeaveFirstRing(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	hosts := cliHosts(t, 3)
	a, b, c := hosts[0], hosts[1], hosts[2]
	a.launch("--name", "::1", "--ipalloc-init", "consensus=2")
	a.run("a", "")
	a.prints("10.2.1.1\n", "attach", "10.2.1.1/24", "a")
	a.prints("10.2.1.1\n", "detach", "10.2.1.1/24", "a")
	a.prints("\n", "detach", "net:10.32.1.0/24", "a")
	a.prints("\n", "detach", "a")
	a.prints("\n", "hide")
	c.launch("--name", "::3", "--ipalloc-init", "observer", "10.0.0.1")
	c.established(1)
	for _, h := range []*cliHost{a, c} {
		h.prints("", "status", "ipam")
	}
	done := make(chan string)
	go func() {
		c.run("c", "")
		stdout, _, _ := c.weave("attach", "c")
		done <- stdout
	}()
	waitFor(t, func() bool {
		return strings.Contains(c.output("report", "-f", "{{.IPAM.PendingAllocates}}"), " 10.32.0.0/12")
	})
	a.prints("", "status", "ipam")
	b.launch("--name", "::2", "--ipalloc-init", "consensus=2", "10.0.0.1")
	require.Regexp(t, `^10\.\d+\.\d+\.\d+\n$`, <-done)
	a.prints("", "prime")
	require.Contains(t, a.output("status", "ipam"), "% of total)")
}

// TestWeaveRemovedPeer takes over the address space of a host that was killed. Containers on other hosts get addresses at once.
func TestWeaveRemovedPeer(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	hosts := cliHosts(t, 3)
	a, b, c := hosts[0], hosts[1], hosts[2]
	a.launch("--name", "::1", "--nickname", "first", "--no-restart", "--ipalloc-init", "seed=::1")
	b.launch("--name", "::2", "--ipalloc-init", "seed=::1", "10.0.0.1")
	c.launch("--name", "::3", "--ipalloc-init", "seed=::1", "10.0.0.1", "10.0.0.2")
	b.prints("", "prime")
	b.established(2)
	c.established(2)
	a.kill()
	_, stderr, code := b.weave("rmpeer", "first")
	require.Zero(t, code, stderr)
	require.NotEmpty(t, b.attachNew("b"))
	require.NotEmpty(t, c.attachNew("c"))
	require.NotContains(t, b.output("status", "ipam"), "unreachable")
}

// TestWeaveSeeds bootstraps equal rings on two hosts that do not know each other. Their containers have different addresses, and
// reach each other by name after the hosts are connected.
func TestWeaveSeeds(t *testing.T) {
	t.Parallel()
	hosts := cliHosts(t, 2)
	a, b := hosts[0], hosts[1]
	a.launch("--name", "::1", "--ipalloc-init", "seed=::1,::2")
	b.launch("--name", "::2", "--ipalloc-init", "seed=::1,::2")
	fromA, fromB := a.attachNew("a"), b.attachNew("b")
	require.NotEqual(t, fromA, fromB)
	a.prints("", "connect", "10.0.0.2")
	waitFor(t, func() bool {
		return a.output("dns-lookup", "b") == fromB+"\n" && b.output("dns-lookup", "a") == fromA+"\n"
	})
	waitFor(t, func() bool { return a.reaches("a", fromB) })
	b.prints("", "stop") // or it would connect again, and tell its ring
	a.prints("", "stop")
	a.end("a")
	a.launch("--name", "::5")
	a.prints("", "status", "ipam")
}

// TestWeaveLostData deletes the data of two hosts with attached containers. Their addresses are not allocated again.
func TestWeaveLostData(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	hosts := cliHosts(t, 2)
	a, b := hosts[0], hosts[1]
	a.launch("--name", "::1", "--ipalloc-init", "consensus=2", "10.0.0.2")
	b.launch("--name", "::2", "--ipalloc-init", "consensus=2", "10.0.0.1")
	a.attachNew("fixed", "10.32.0.1/12")
	exposed := strings.TrimSpace(a.output("expose"))
	b.attachNew("b")
	for _, h := range hosts {
		h.prints("", "stop")
		h.forgetData()
	}
	b.launch("--name", "::2", "--ipalloc-init", "consensus=2", "10.0.0.1")
	a.launch("--name", "::1", "--ipalloc-init", "consensus=2", "10.0.0.2")
	for _, name := range []string{"new1", "new2", "new3"} {
		for _, h := range hosts {
			addr := h.attachNew(name)
			require.NotEqual(t, "10.32.0.1", addr)
			require.NotEqual(t, exposed, addr)
		}
	}
	waitFor(t, func() bool { return b.reaches("new1", "10.32.0.1") })
}
