package e2e

import (
	"net/netip"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// undeclared returns the host's problem with the undeclared addresses of a workload.
func (h *host) undeclared(id string) (p problem.Problem, listed bool) {
	list := h.report().Problems
	i := slices.IndexFunc(list, func(p problem.Problem) bool { return p.Code == problem.AddressUndeclared && p.Subject == id })
	if i < 0 {
		return p, false
	}
	return list[i], true
}

func (h *host) awaitUndeclared(id string) (p problem.Problem) {
	h.t.Helper()
	waitFor(h.t, func() (listed bool) {
		p, listed = h.undeclared(id)
		return listed
	})
	return p
}

// TestFloatingAddressNeedsDeclaration follows the remedy of the problem, and then takes the declaration back.
func TestFloatingAddressNeedsDeclaration(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	h.start("--nickname", "a")
	client, lb, thief := h.tenant("client", api.AttachRequest{}), h.tenant("lb", api.AttachRequest{}), h.tenant("thief", api.AttachRequest{})
	router := h.tenant("router", api.AttachRequest{Router: true})

	floating := netip.MustParseAddr("10.47.0.9")
	addAddress(t, router.Namespace, "ethwe", floating.Next(), 32)
	addAddress(t, client.Namespace, "ethwe", netip.MustParseAddr("192.0.2.9"), 32)
	addAddress(t, lb.Namespace, "ethwe", floating, 32)
	addAddress(t, thief.Namespace, "ethwe", client.addr(0), 32)
	h.tenant("wakes", api.AttachRequest{}) // an allocation looks at the addresses at once

	p := h.awaitUndeclared("lb")
	require.Contains(t, p.Text, "10.47.0.9, so the host drops")
	require.Contains(t, p.Remedy, "`weaver attach` with --allow-address \"10.47.0.9\"")
	require.False(t, p.Warning)
	require.Contains(t, h.awaitUndeclared("thief").Remedy, "which belongs to client on a")
	for _, id := range []string{"router", "client"} {
		_, listed := h.undeclared(id)
		require.False(t, listed, id)
	}

	claim := lb.arp(everyone, 2, floating, floating)
	require.False(t, lb.reaches(client, claim))

	h.says("attach", "--allow-address", floating.String(), lb.Path())
	_, listed := h.undeclared("lb")
	require.False(t, listed)
	require.Contains(t, h.says("inspect", "lb"), "10.47.0.9/32")
	require.True(t, lb.reaches(client, claim))

	h.says("attach", "--allow-address", "none", lb.Path())
	require.False(t, lb.reaches(client, claim))

	claim = router.arp(everyone, 2, floating, floating)
	require.True(t, router.reaches(client, claim))
	h.says("attach", "--router=false", router.Path())
	require.False(t, router.reaches(client, claim))
}

// TestUpgradeKeepsFloatingAddress checks that a container of the last release keeps its address, and that the
// operator learns of the missing declaration before the container restarts.
func TestUpgradeKeepsFloatingAddress(t *testing.T) {
	labtest.Heavy(t)
	t.Parallel()
	h := newHost(t)
	current := h.program
	h.program = releasedWeaver(t)
	daemon := h.start()
	client, lb := h.tenant("client", api.AttachRequest{}), h.tenant("lb", api.AttachRequest{})
	floating := netip.MustParseAddr("10.47.0.9")
	addAddress(t, lb.Namespace, "ethwe", floating, 32)

	h.program = current
	for range 2 {
		end(t, daemon, syscall.SIGTERM)
		daemon = h.start()

		p := h.awaitUndeclared("lb")
		require.Contains(t, p.Text, "only until it restarts")
		require.True(t, p.Warning)
		requireTransfer(t, client.Namespace, lb.Namespace, floating)
	}
}
