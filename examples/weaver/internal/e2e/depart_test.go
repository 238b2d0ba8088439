package e2e

import (
	"context"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/demo"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// runningCluster returns two hosts with running daemons and attached containers.
func runningCluster(t *testing.T) (context.Context, *demo.Cluster) {
	t.Helper()
	labtest.Require(t)
	ctx, c := newCluster(t, "")
	for _, h := range c.Hosts {
		require.NoError(t, h.Launch(ctx))
	}
	for _, h := range c.Hosts {
		require.NoError(t, h.Attach(ctx))
	}
	return ctx, c
}

// weaver runs a command with the control socket of a host's daemon.
func weaver(t *testing.T, h *demo.Host, args ...string) (stdout, stderr string, code int) {
	t.Helper()
	return run(t, exec.Command(weaverPath(t), append(args, "--http-addr", h.Socket())...))
}

// owned returns the number of addresses that a peer owns according to a daemon.
func owned(t *testing.T, h *demo.Host, of *demo.Host) (n uint64) {
	t.Helper()
	r, err := h.Client.Report(t.Context())
	require.NoError(t, err)
	for _, p := range r.IPAM.Peers {
		if p.Peer == of.Peer {
			n += p.IPs
		}
	}
	return n
}

// TestRemoveUnreachablePeers removes a dead host without naming it, and leaves a running host alone.
func TestRemoveUnreachablePeers(t *testing.T) {
	t.Parallel()
	_, c := runningCluster(t)
	a, b := c.Hosts[0], c.Hosts[1]
	_, stderr, code := weaver(t, a, "rmpeer", "--unreachable", "host2")
	require.NotZero(t, code)
	require.Contains(t, stderr, "either peers or --unreachable")
	stdout, stderr, _ := weaver(t, a, "rmpeer", "--unreachable")
	require.Equal(t, "0 IPs taken over from unreachable peers\n", stdout, stderr)

	require.NoError(t, b.Kill())
	_, stderr, code = weaver(t, a, "rmpeer", "--unreachable")
	require.Zero(t, code, stderr)
	require.EqualValues(t, 1<<20, owned(t, a, a))
}

// TestRemovePeer takes over the address space of a removed host, which must be refused for a running one.
func TestRemovePeer(t *testing.T) {
	t.Parallel()
	_, c := runningCluster(t)
	a, b := c.Hosts[0], c.Hosts[1]
	_, stderr, code := weaver(t, a, "rmpeer", "host3")
	require.NotZero(t, code)
	require.Contains(t, stderr, "no peer host3 has or had addresses")
	_, stderr, code = weaver(t, a, "rmpeer", "host2")
	require.NotZero(t, code)
	require.Contains(t, stderr, "peer is alive")
	waitFor(t, func() bool { return owned(t, a, b) > 0 })

	require.NoError(t, b.Kill())
	_, stderr, code = weaver(t, a, "rmpeer", "host2")
	require.Zero(t, code, stderr)
	require.Zero(t, owned(t, a, b))
	require.EqualValues(t, 1<<20, owned(t, a, a), "all of it")
}

// TestLeave releases the address space of a host, which must be refused while containers are attached.
func TestLeave(t *testing.T) {
	t.Parallel()
	ctx, c := runningCluster(t)
	a, b := c.Hosts[0], c.Hosts[1]
	_, stderr, code := weaver(t, b, "leave")
	require.NotZero(t, code)
	require.Contains(t, stderr, "detach the containers first (1 attached)")
	require.NoError(t, b.Client.Detach(ctx, api.DetachRequest{ID: b.Container.Name()}))
	_, stderr, code = weaver(t, b, "leave")
	require.Zero(t, code, stderr)
	waitFor(t, func() bool { return owned(t, a, a) == 1<<20 })
	require.ErrorContains(t, b.Attach(ctx), "released by `weaver leave`; restart the daemon")
	r, err := b.Client.Report(ctx)
	require.NoError(t, err)
	require.Empty(t, r.Bridge.Addresses, "the host's own address is another's, too")
}

// TestLostAllocations deletes the allocator's file of a host with a running container. The container must keep its address, and
// no other container may get it.
func TestLostAllocations(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	ctx, c := runningCluster(t)
	b := c.Hosts[1]
	before := b.Address
	require.NoError(t, b.Kill())
	require.NoError(t, os.Remove(b.DBPrefix()+"ipam.db"))
	require.NoError(t, b.Launch(ctx))
	waitFor(t, func() bool {
		r, err := b.Client.Report(ctx)
		require.NoError(t, err)
		return r.IPAM.ActiveIPs == 2 // its container's, and its own
	})
	require.NoError(t, b.Attach(ctx))
	require.Equal(t, before, b.Address)
	require.NoError(t, c.Hosts[0].Reach(ctx, before.Addr()))
}

// TestEphemeralHost stops an ephemeral host with and without a container, and starts it again.
func TestEphemeralHost(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	l := labtest.New(t)
	server, worker := addHost(t, l, "10.0.0.1"), addHost(t, l, "10.0.0.2")
	_, err := l.Link(server.Host, worker.Host, lab.LinkConfig{A: netip.MustParsePrefix("10.0.0.1/24"), B: netip.MustParsePrefix("10.0.0.2/24")})
	require.NoError(t, err)

	server.start("--name", "0a:00:00:00:00:01", "10.0.0.2")
	startWorker := func() *lab.Cmd {
		return worker.start("--name", "0a:00:00:00:00:02", "--ephemeral", "--expose", "10.0.0.1")
	}
	overlayAddresses := func() (list []netip.Prefix) {
		require.NoError(t, worker.Do(func() error {
			all, err := net.InterfaceAddrs()
			for _, a := range all {
				if p := netip.MustParsePrefix(a.String()); netip.MustParsePrefix("10.32.0.0/12").Contains(p.Addr()) {
					list = append(list, p)
				}
			}
			return err
		}))
		return list
	}

	daemon := startWorker()
	worker.says("network", "create", "shop")
	worker.says("network", "expose", "shop")
	container, err := worker.Container("job")
	require.NoError(t, err)
	worker.attach(api.AttachRequest{ID: "job", NetNS: container.Path(), Network: "shop"})
	waitFor(t, func() bool { return len(overlayAddresses()) == 2 })

	t.Log("a host with a container stays")
	end(t, daemon, syscall.SIGTERM)
	require.Len(t, server.report().IPAM.Peers, 2)
	require.Len(t, overlayAddresses(), 2)

	t.Log("a host without containers leaves, and takes its addresses off its devices")
	daemon = startWorker()
	worker.says("detach", "job")
	worker.says("network", "create", "blog") // it succeeds only with a confirmed ring
	end(t, daemon, syscall.SIGTERM)
	waitFor(t, func() bool { return len(server.report().IPAM.Peers) == 1 })
	require.Empty(t, overlayAddresses())

	t.Log("it rejoins, and is exposed as before")
	startWorker()
	waitFor(t, func() bool { return len(overlayAddresses()) == 2 })
}
