package fastdp

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/overweave/overweave/fastdp/internal/driver"
	"github.com/overweave/overweave/fastdp/internal/keeper"
	"github.com/overweave/overweave/fastdp/internal/netdev"
	"github.com/overweave/overweave/fastdp/internal/simkernel"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/internal/base/cowmap"
	"github.com/overweave/overweave/odp"
)

// Datapath runs a kernel datapath as this host's switch, with tunnels to other peers. It is safe
// for concurrent use.
type Datapath struct {
	cfg        Config
	log        *slog.Logger
	driver     backend
	translator *translate.Translator
	devices    netdev.Host
	keeper     *keeper.Keeper

	links     cowmap.Map[uint64, *vxlanLink] // confirmed links, by connection UID
	preferred cowmap.Map[uint64, bool]       // connections that have a fastdp2 link
	offloads  *netdev.Offloads
	tests     testCounters
}

// testCounters count self-tests of offloads.
type testCounters struct{ passed, failed, skipped atomic.Uint64 }

// New validates c and returns a Datapath. It does not touch the kernel before Run.
func New(c Config) (*Datapath, error) {
	c = c.withDefaults()
	if err := c.check(); err != nil {
		return nil, fmt.Errorf("fastdp: %w", err)
	}
	d := &Datapath{cfg: c, log: c.Log}
	d.useDevices(cmp.Or[netdev.Host](simkernel.Of(&c.kernelField).Devices, netdev.Devices{NetNS: c.ODP.NetNS}))
	d.driver = d.newBackend()
	d.translator = d.driver.Translator()
	d.keeper = d.driver.Keeper()
	return d, nil
}

// useDevices sets the devices whose offloads are tested.
func (d *Datapath) useDevices(h netdev.Host) {
	d.devices, d.offloads = h, netdev.NewOffloads(h, d.log)
}

// Run sets up the datapath and maintains its ports and flows until ctx is done. It fails only if
// the initial setup fails; the error wraps [odp.ErrNotSupported] if the kernel lacks Open vSwitch.
// Timeouts, lost responses and later failures are retried. The datapath, its ports and its flows stay
// in the kernel when Run returns, and keep forwarding. Run may be called only once.
func (d *Datapath) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer d.keeper.Clear()
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	watching.Go(func() { d.watchEvictions(ctx) })
	watching.Go(func() { d.keeper.Run(ctx) })
	return d.driver.Run(ctx)
}

// AddPort attaches a device, such as the host end of a container's veth pair, as a local port. If
// the datapath is running, AddPort returns when frames can flow; otherwise the device is attached
// when Run starts. Until RemovePort is called, the device is reattached whenever another program
// detaches or recreates it. Its MTU must not exceed the datapath's. The error wraps
// [os.ErrNotExist] if there is no such device, syscall.EBUSY if it belongs to a bridge, and
// [errors.ErrUnsupported] with [Config.Bridge].
func (d *Datapath) AddPort(ctx context.Context, device string) error {
	return d.driver.AddPort(ctx, device)
}

// RemovePort detaches a device from the datapath. It succeeds if the device is not attached.
func (d *Datapath) RemovePort(ctx context.Context, device string) error {
	return d.driver.RemovePort(ctx, device)
}

// TunnelPorts returns the UDP ports of the tunnels that a datapath has.
func TunnelPorts(ctx context.Context, conn *odp.Conn, dp odp.Index) (udp []uint16, err error) {
	return driver.TunnelPorts(ctx, conn, dp)
}

// RemoveTunnels removes the tunnels of a datapath and then all its flows, so that it sends nothing
// to other peers. No [Datapath] may be running on it. Call it before removing the tunnels'
// protection: flows outlive the program, and would otherwise continue unencrypted.
func RemoveTunnels(ctx context.Context, conn *odp.Conn, dp odp.Index) error {
	return driver.RemoveTunnels(ctx, conn, dp)
}
