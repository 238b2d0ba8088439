package tunnels_test

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/hostnet/hostnettest"
	"github.com/overweave/overweave/fastdp/tunnels"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/dataplane"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/record"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/sleeve/sleevetest"
)

type underlay struct {
	tcp     *meshtest.Network
	udp     *sleevetest.Network
	kernels hostnettest.Network
}

func newUnderlay() *underlay {
	return &underlay{tcp: meshtest.NewNetwork(time.Millisecond), udp: sleevetest.New(1)}
}

// A daemon holds the configurations of a correct daemon on a fake machine.
type daemon struct {
	underlay *underlay
	machine  *hostnettest.Machine
	mesh     mesh.Config

	editHost  func(*hostnet.Config)
	editPlane func(*dataplane.Config)

	router *mesh.Router
	host   hostnet.Wiring
	plane  *dataplane.Plane
}

// daemon returns a daemon that dials the host with the number 1. It does not use the default port.
func (u *underlay) daemon(number byte, kernel hostnettest.Config) *daemon {
	addr := netip.AddrFrom4([4]byte{192, 0, 2, number})
	return &daemon{
		underlay: u,
		machine:  u.kernels.AddMachine(addr, kernel),
		mesh: mesh.Config{
			Store: new(record.MemStore), Listen: netip.AddrPortFrom(addr, 7000), Network: u.tcp.Host(addr),
			Targets: []string{"192.0.2.1:7000"}, Password: []byte("k8Tz0qLw5RbN3vXe7HcJ1mYd"),
		},
		editHost:  func(*hostnet.Config) {},
		editPlane: func(*dataplane.Config) {},
	}
}

func (d *daemon) attach(t *testing.T) (err error) {
	d.router, err = mesh.New(d.mesh)
	require.NoError(t, err)

	host := hostnet.Config{Peer: d.router.Local()}
	d.editHost(&host)
	d.host, err = d.machine.Open(host)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, d.host.Close()) })

	socket, err := d.underlay.udp.Listen(d.mesh.Listen)
	require.NoError(t, err)
	plane := dataplane.Config{Router: d.router, Host: d.host, Carriers: []dataplane.Carrier{tunnels.Carrier{}, dataplane.Sleeve{Socket: socket}}}
	d.editPlane(&plane)
	d.plane, err = dataplane.Attach(plane)
	return err
}

// start runs the daemon with one container, and returns the container's socket.
func (d *daemon) start(t *testing.T) *hostnettest.Socket {
	require.NoError(t, d.attach(t))

	var running sync.WaitGroup
	running.Go(func() {
		if err := d.router.Run(t.Context()); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(running.Wait)

	d.machine.AddNetNS("web")
	_, err := d.host.Attach(t.Context(), hostnet.Attachment{Port: "veth-web", NetNS: "web"})
	require.NoError(t, err)
	socket, err := d.machine.Listen("web", "ethwe")
	require.NoError(t, err)
	return socket
}

func TestCarriesFrames(t *testing.T) {
	for _, c := range []struct {
		name    string
		kernel  hostnettest.Config
		mode    hostnet.Mode
		overlay string
	}{
		{"Open vSwitch", hostnettest.Config{}, hostnet.ModeBridgedFastdp, "fastdp2"},
		{"VXLAN", hostnettest.Config{NoOpenVSwitch: true}, hostnet.ModeBridgedVXLAN, "fastdp2"},
		{"Open vSwitch without ESP", hostnettest.Config{NoESP: true}, hostnet.ModeBridgedFastdp, "sleeve2"},
		{"VXLAN without ESP", hostnettest.Config{NoOpenVSwitch: true, NoESP: true}, hostnet.ModeBridge, "sleeve2"},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				u := newUnderlay()
				a, b := u.daemon(1, c.kernel), u.daemon(2, c.kernel)
				from, to := a.start(t), b.start(t)
				time.Sleep(20 * time.Second)

				link := a.router.Status().Connections[0].Link
				require.Equal(t, c.mode, a.host.Status().Mode)
				require.Equal(t, c.overlay, link.Overlay)
				require.True(t, link.Encrypted && link.Established)

				engine := a.plane.Engines()[0].(*tunnels.Engine)
				require.Equal(t, c.kernel.NoESP, engine.Protector == nil)

				frame := slices.Concat(to.MAC(), from.MAC(), []byte{0x88, 0xb5}, make([]byte, 46))
				require.NoError(t, from.Send(frame))
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				for {
					got, err := to.Receive(ctx)
					require.NoError(t, err)
					if slices.Equal(got, frame) {
						return
					}
				}
			})
		})
	}
}

// ownDatapath is a carrier that builds the host's datapath without ESP.
type ownDatapath struct {
	forwarder func(dataplane.Setup) *vswitch.Forwarder
}

func (ownDatapath) Encrypts() bool { return true }

func (c ownDatapath) Open(s dataplane.Setup) (dataplane.Engine, error) {
	d, err := s.Host.(hostnet.Wiring).NewDatapath(fastdp.Config{Forwarder: c.forwarder(s)})
	return &tunnels.Engine{Datapath: d}, err
}

func TestMistakesNameTheirRemedy(t *testing.T) {
	const useLocal = "set hostnet.Config.Peer to the result of Router.Local"

	for _, c := range []struct {
		name, want string
		mistake    func(*daemon)
	}{
		{"no store", "set mesh.Config.Store", func(d *daemon) { d.mesh.Store, d.mesh.Name = nil, 1 }},
		{"host with another name", useLocal, func(d *daemon) { d.editHost = func(c *hostnet.Config) { c.Peer.Name = 9 } }},
		{"host with the default port", useLocal, func(d *daemon) {
			d.editHost = func(c *hostnet.Config) { c.Peer.Listen = netip.AddrPort{} }
		}},
		{"host without the password", useLocal, func(d *daemon) {
			d.editHost = func(c *hostnet.Config) { c.Peer.Encrypted = false }
		}},
		{"no datapath", "add tunnels.Carrier{}", func(d *daemon) {
			d.editPlane = func(c *dataplane.Config) { c.Carriers = c.Carriers[1:] }
		}},
		{"no devices", "hostnet.Open", func(d *daemon) {
			d.editPlane = func(c *dataplane.Config) { c.Host = dataplane.PortHost(overlaytest.NewPort("tap0")) }
		}},
		{"another forwarder", "the same Forwarder", func(d *daemon) {
			own := ownDatapath{func(s dataplane.Setup) *vswitch.Forwarder { return vswitch.NewForwarder(s.Peer.Name) }}
			d.editPlane = func(c *dataplane.Config) { c.Carriers[0] = own }
		}},
		{"VXLAN without a protector", "would accept unencrypted VXLAN", func(d *daemon) {
			own := ownDatapath{func(s dataplane.Setup) *vswitch.Forwarder { return s.Forwarder }}
			d.editHost = func(c *hostnet.Config) { c.Mode = hostnet.ModeBridgedVXLAN }
			d.editPlane = func(c *dataplane.Config) { c.Carriers[0] = own }
		}},
		{"ESP fails beside VXLAN", "would accept unencrypted VXLAN", func(d *daemon) {
			d.editHost = func(c *hostnet.Config) { c.Mode = hostnet.ModeBridgedVXLAN }
			d.machine.Fail(hostnettest.OpOpenESP, syscall.EMFILE)
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := newUnderlay().daemon(1, hostnettest.Config{})
				c.mistake(d)
				require.ErrorContains(t, d.attach(t), c.want)
			})
		})
	}
}
