package keeper_test

import (
	"context"
	"encoding/binary"
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/bridged"
	"github.com/overweave/overweave/fastdp/internal/driver"
	"github.com/overweave/overweave/fastdp/internal/keeper"
	"github.com/overweave/overweave/fastdp/internal/testbed"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/internal/rig/odptap"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/odptest"
)

const (
	port  = 6784
	sweep = 5 * time.Second
)

// A backend is one run of a driver.
type backend interface {
	testbed.TunnelOwner
	Run(context.Context) error
}

// A kernel outlives its back ends, and passes each frame that leaves it to [host.output].
type kernel interface {
	newBackend(*vswitch.Forwarder, keeper.Config) backend
	fromContainer(frame []byte)
	fromTunnel(vni translate.VNI, frame []byte) // from the first address of B
}

var kernels = map[string]func(*host) kernel{"openvswitch": newOpenVSwitch, "bridged": newBridge}

func noProbes([]byte) (uint64, bool) { return 0, false }

type openVSwitch struct {
	host   *host
	module *odptest.Kernel
}

func newOpenVSwitch(h *host) kernel {
	k := &openVSwitch{h, odptest.New()}
	odptap.Use(k.module, k.output)
	return k
}

func (k *openVSwitch) newBackend(f *vswitch.Forwarder, c keeper.Config) backend {
	d := driver.New(driver.Config{
		Forwarder: f, Name: "datapath", Port: port, UserPort: "user", ODP: odp.Config{Dial: k.module.Dial},
		Handlers: 1, MaxFlows: 1000, Retention: c, Sweep: sweep, Idle: 5 * time.Minute, Log: slog.New(slog.DiscardHandler), ConnUID: noProbes,
	})
	require.NoError(k.host.t, d.AddPort(k.host.t.Context(), "container"))
	return d
}

func (k *openVSwitch) fromContainer(frame []byte) { k.inject("container", frame) }

func (k *openVSwitch) fromTunnel(vni translate.VNI, frame []byte) {
	outer := odp.Tunnel{ID: uint64(vni), Src: testbed.AddrB, Dst: testbed.SelfAddr, TTL: 64, Flags: odp.TunnelKey}
	k.inject(translate.TunnelName(port), frame, outer)
}

func (k *openVSwitch) inject(vport string, frame []byte, metadata ...odp.Key) {
	result, err := k.module.Inject(vport, frame, metadata...)
	require.NoError(k.host.t, err)
	for _, out := range result.Outputs {
		k.output(out.Port, out.Frame, out.Tunnel)
	}
}

func (k *openVSwitch) output(vport string, frame []byte, tunnel *odp.Tunnel) {
	switch vport {
	case "container":
		k.host.output(exit{local: true}, frame)
	case "user":
		k.host.output(exit{}, frame)
	default:
		k.host.output(exit{remote: tunnel.Dst, vni: translate.VNI(tunnel.ID)}, frame)
	}
}

// bridge is both the host and the process of a [bridged.Simulated].
type bridge struct {
	host    *host
	devices *bridged.Simulated
	upcalls chan func()
}

func newBridge(h *host) kernel {
	k := &bridge{host: h, upcalls: make(chan func(), 100)}
	k.devices = bridged.NewSimulated(k)
	return k
}

func (k *bridge) newBackend(f *vswitch.Forwarder, c keeper.Config) backend {
	return bridged.New(bridged.Config{
		Forwarder: f, Bridge: "bridge", UserPort: "user", Port: port, MTU: 1376, Kernel: k.devices.For(k),
		MaxFlows: 1000, Retention: c, Sweep: sweep, Log: slog.New(slog.DiscardHandler), ConnUID: noProbes,
	})
}

func (k *bridge) fromContainer(frame []byte) {
	if !k.devices.Send(frame) {
		k.host.output(exit{}, frame)
	}
}

func (k *bridge) fromTunnel(vni translate.VNI, frame []byte) {
	header := binary.BigEndian.AppendUint64(nil, 0x08<<56|uint64(vni)<<8)
	k.devices.Receive(bridged.Path{Local: testbed.SelfAddr, Remote: testbed.AddrB, Port: port}, slices.Concat(header, frame))
}

func (k *bridge) LocalMACs() map[overlay.MAC]int { return map[overlay.MAC]int{testbed.Here1: 1} }
func (k *bridge) Deliver(frame []byte)           { k.host.output(exit{local: true}, frame) }
func (k *bridge) Upcall(_ []byte, handle func()) { k.upcalls <- handle }
func (k *bridge) Alive() bool                    { return true }

func (k *bridge) Transmit(p bridged.Path, packet []byte) {
	vni := translate.VNI(binary.BigEndian.Uint32(packet[4:]) >> 8)
	k.host.output(exit{remote: p.Remote, vni: vni}, packet[8:])
}

func (k *bridge) Serve(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case handle := <-k.upcalls:
			handle()
		}
	}
}

// An exit is where a frame has left the kernel. The zero value is user space.
type exit struct {
	local  bool
	remote netip.Addr
	vni    translate.VNI
}
