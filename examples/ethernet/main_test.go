package main

import (
	"context"
	"net/netip"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/hostnet/hostnettest"
	"github.com/overweave/overweave/fastdp/tunnels"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/dataplane"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/state"
	"github.com/overweave/overweave/sleeve/sleevetest"
)

// runFor is like main, but runs the daemon for a minute on a fake machine.
func runFor(t *testing.T, machine *hostnettest.Machine, st *state.State) error {
	listen := netip.MustParseAddrPort("192.0.2.1:6783")
	router, err := mesh.New(mesh.Config{
		Store: st, Nickname: "anna", Password: []byte("k8Tz0qLw5RbN3vXe7HcJ1mYd"),
		Listen: listen, Network: meshtest.NewNetwork(0).Host(listen.Addr()),
	})
	require.NoError(t, err)

	host, err := machine.Open(hostnet.Config{Peer: router.Local(), Store: st, Bridge: "ow0"})
	require.NoError(t, err)
	defer host.Close()

	socket, err := sleevetest.New(1).Listen(listen)
	require.NoError(t, err)
	carriers := []dataplane.Carrier{tunnels.Carrier{}, dataplane.Sleeve{Socket: socket}}

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	return run(ctx, st, router, host, carriers, func(context.Context, netip.Addr, *dns.Table) error { return nil })
}

func TestKernelError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		machine, st := hostnettest.NewMachine(hostnettest.Config{}), state.InMemory()

		machine.Fail(hostnettest.OpExpose, syscall.ENOBUFS)
		require.ErrorIs(t, runFor(t, machine, st), syscall.ENOBUFS)
		require.Empty(t, machine.Routes(""))

		machine.Fail(hostnettest.OpExpose, nil)
		require.NoError(t, runFor(t, machine, st))
		require.Equal(t, []hostnettest.Route{{Destination: subnet, Device: "ow0"}}, machine.Routes(""))
	})
}
