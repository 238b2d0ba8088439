package hostnettest_test

import (
	"bytes"
	"context"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/hostnet/hostnettest"
	"github.com/overweave/overweave/fastdp/tunnels"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/dataplane"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/state"
	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/sleeve/sleevetest"
)

// underlay holds the three networks between fake machines.
type underlay struct {
	tcp     *meshtest.Network
	udp     *sleevetest.Network
	tunnels hostnettest.Network
}

// A daemon runs on a fake machine, and has one container.
type daemon struct {
	*hostnettest.Machine
	underlay  *underlay
	addr      netip.Addr
	mode      hostnet.Mode
	state     *state.State
	host      hostnet.Wiring
	stop      func()
	container *hostnettest.Socket
}

// newPair starts two connected daemons.
func newPair(t *testing.T, mode hostnet.Mode, kernel hostnettest.Config) (a, b *daemon) {
	u := &underlay{tcp: meshtest.NewNetwork(time.Millisecond), udp: sleevetest.New(1)}

	add := func(addr string) *daemon {
		d := &daemon{underlay: u, addr: netip.MustParseAddr(addr), mode: mode, state: state.InMemory()}
		d.Machine = u.tunnels.AddMachine(d.addr, kernel)
		d.start(t)
		t.Cleanup(func() { d.stop() })

		d.AddNetNS("web")
		_, err := d.host.Attach(t.Context(), hostnet.Attachment{Port: "veth-web", NetNS: "web"})
		require.NoError(t, err)
		d.container, err = d.Listen("web", "ethwe")
		require.NoError(t, err)
		return d
	}

	a, b = add("192.0.2.1"), add("192.0.2.2")
	time.Sleep(10 * time.Second)
	return a, b
}

func (d *daemon) start(t *testing.T) {
	listen := netip.AddrPortFrom(d.addr, mesh.DefaultPort)
	router, err := mesh.New(mesh.Config{
		Store:    d.state,
		Listen:   listen,
		Network:  d.underlay.tcp.Host(d.addr),
		Targets:  []string{"192.0.2.1"},
		Password: []byte("correct horse battery staple"),
	})
	require.NoError(t, err)

	d.host, err = d.Open(hostnet.Config{Peer: router.Local(), Mode: d.mode})
	require.NoError(t, err)
	socket, err := d.underlay.udp.Listen(listen)
	require.NoError(t, err)

	carriers := []dataplane.Carrier{tunnels.Carrier{}, dataplane.Sleeve{Socket: socket}}
	_, err = dataplane.Attach(dataplane.Config{Router: router, Host: d.host, Carriers: carriers})
	require.NoError(t, err)

	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- router.Run(ctx) }()
	d.stop = func() {
		d.stop = func() {}
		cancel()
		require.NoError(t, <-ended)
		require.NoError(t, d.host.Close())
	}
}

// arrives sends a frame, and reports whether the other socket receives it within a second.
func arrives(t *testing.T, from, to *hostnettest.Socket) bool {
	const experimental = "\x88\xb5" // an EtherType
	frame := slices.Concat([]byte(to.MAC()), from.MAC(), []byte(experimental), make([]byte, 46))
	require.NoError(t, from.Send(frame))

	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	for {
		got, err := to.Receive(ctx)
		if err != nil {
			return false
		}
		if bytes.Equal(got, frame) {
			time.Sleep(time.Second) // for the flows
			return true
		}
	}
}

func exchange(t *testing.T, a, b *hostnettest.Socket) {
	t.Helper()
	for range 3 {
		require.True(t, arrives(t, a, b))
		require.True(t, arrives(t, b, a))
	}
}

func TestDaemonsExchangeFrames(t *testing.T) {
	for _, mode := range modes {
		t.Run(string(mode), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a, b := newPair(t, mode, hostnettest.Config{})
				exchange(t, a.container, b.container)

				host, err := a.Listen("", hostnet.DefaultBridge)
				require.NoError(t, err)
				exchange(t, host, a.container)
				exchange(t, host, b.container)

				// Only the kernel's tunnels work without a daemon.
				inKernel := mode != hostnet.ModeBridge
				a.stop()
				require.Equal(t, inKernel, arrives(t, a.container, b.container))
				require.Equal(t, inKernel, arrives(t, b.container, a.container))

				// They need their keys, though.
				a.ESP().Flush()
				require.False(t, arrives(t, a.container, b.container))

				a.start(t)
				time.Sleep(time.Minute)
				require.True(t, a.host.Status().Adopted)
				exchange(t, a.container, b.container)
			})
		})
	}
}

func TestKernelWithoutESPForwardsInUserSpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := newPair(t, hostnet.ModeBridgedFastdp, hostnettest.Config{NoESP: true})
		exchange(t, a.container, b.container)

		a.stop()
		require.False(t, arrives(t, a.container, b.container))
	})
}

func TestCloseRemovesUnusedDatapathAndKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := newPair(t, hostnet.ModeBridgedFastdp, hostnettest.Config{})
		require.NoError(t, a.host.Detach(t.Context(), "veth-web"))
		a.stop()
		b.stop()

		for d, inUse := range map[*daemon]bool{a: false, b: true} {
			policies, keys, err := d.ESP().List()
			require.NoError(t, err)
			require.Equal(t, inUse, len(policies)+len(keys) > 0)
			require.Equal(t, inUse, len(d.Devices("")) > 1)

			conn, err := odp.Open(t.Context(), odp.Config{Dial: d.OpenVSwitch().Dial})
			require.NoError(t, err)
			_, err = conn.Datapath(t.Context(), "datapath")
			require.Equal(t, inUse, err == nil)
			require.NoError(t, conn.Close())
		}
	})
}

func TestSocketErrors(t *testing.T) {
	m := hostnettest.NewMachine(hostnettest.Config{})
	h := open(t, m, hostnet.Config{Peer: local, MTU: 1300})
	m.AddNetNS("web")
	_, err := h.Attach(t.Context(), hostnet.Attachment{Port: "veth-web", NetNS: "web"})
	require.NoError(t, err)

	require.ErrorIs(t, failure(m.Listen("db", "ethwe")), hostnet.ErrNoNetNS)
	require.ErrorContains(t, failure(m.Listen("web", "eth0")), "no such network device")
	require.ErrorContains(t, failure(m.Listen("web", "lo")), "not on the overlay")

	socket, err := m.Listen("web", "ethwe")
	require.NoError(t, err)
	require.ErrorIs(t, socket.Send(make([]byte, 13)), syscall.EMSGSIZE)
	require.ErrorIs(t, socket.Send(make([]byte, 1400)), syscall.EMSGSIZE)
	require.NoError(t, socket.Send(make([]byte, 1314)))

	m.RemoveNetNS("web")
	require.ErrorIs(t, socket.Send(make([]byte, 60)), net.ErrClosed)
}
