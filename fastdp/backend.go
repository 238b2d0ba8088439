package fastdp

import (
	"context"
	"fmt"

	"github.com/overweave/overweave/fastdp/internal/bridged"
	"github.com/overweave/overweave/fastdp/internal/driver"
	"github.com/overweave/overweave/fastdp/internal/keeper"
	"github.com/overweave/overweave/fastdp/internal/simkernel"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/fastdp/internal/v2"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/internal/kernel/prereq"
	"github.com/overweave/overweave/mesh/vswitch"
)

// backend makes the kernel execute the decisions of the Forwarder. Package driver implements it with
// Open vSwitch, and package bridged with a Linux bridge. The links are the same for both.
type backend interface {
	Run(context.Context) error
	Problem() string
	Status() snapshot.Datapath
	Translator() *translate.Translator
	Keeper() *keeper.Keeper
	Changed(vswitch.Change)

	AddPort(ctx context.Context, device string) error
	RemovePort(ctx context.Context, device string) error
	AcquireTunnel(udp uint16)
	ReleaseTunnel(udp uint16)

	Device(*translate.Tunnel) string
	Send(*translate.Tunnel, []translate.Packet) error
	SendFromHost(t *translate.Tunnel, vni translate.VNI, send func(device string) error) error
}

func (d *Datapath) newBackend() backend {
	c := d.cfg
	var guard func(uint16) error
	if c.Protector != nil {
		guard = c.Protector.Guard
	}
	checkTunnel := func(device string) { d.offloads.Reconcile(device) }

	retention := keeper.Config{Hold: c.Hold, HostExists: c.HostExists, Sweep: c.Sweep}
	if p, ok := c.Protector.(RenewingProtector); ok {
		retention.Renewed = p.RenewHold
	}

	if c.Bridge != "" {
		return bridged.New(bridged.Config{
			Forwarder: c.Forwarder, Bridge: c.Bridge, Anchor: c.Name, Port: c.Port, UserPort: c.UserPort, MTU: c.MTU, NetNS: c.ODP.NetNS,
			MaxFlows: c.MaxFlows, Retention: retention, Sweep: c.Sweep, Log: c.Log, ConnUID: v2.ConnUID, Guard: guard, CheckTunnel: checkTunnel,
			Shortcut: c.shortcutFeed(), Files: c.Handover, Kernel: simkernel.Of(&c.kernelField).Bridge,
		})
	}
	return driver.New(driver.Config{
		Forwarder: c.Forwarder, Name: c.Name, Port: c.Port, UserPort: c.UserPort, HostPort: c.HostPort, ODP: c.ODP,
		Handlers: c.Readers, MaxFlows: c.MaxFlows, Retention: retention, Sweep: c.Sweep, Idle: c.Idle, Log: c.Log,
		ConnUID: v2.ConnUID, Guard: guard, CheckTunnel: checkTunnel, Files: c.Handover,
	})
}

// ProbeBridge returns nil if the kernel supports [Config.Bridge]. That takes Linux 5.7 or later with
// the bridge, VXLAN, nftables, the clsact qdisc and the cls_bpf classifier; it loads no eBPF program.
// ProbeBridge sets up a tunnel in a temporary network namespace, which requires CAP_SYS_ADMIN.
func ProbeBridge() error {
	if err := bridged.Probe(); err != nil {
		return fmt.Errorf("fastdp: tunnels on a Linux bridge: %w", prereq.Explain(err, prereq.Basics, prereq.BridgedTunnels))
	}
	return nil
}

// RemoveBridgeTunnels is like [RemoveTunnels] for a datapath with [Config.Bridge]. It deletes the
// VXLAN devices and the nftables table in the current network namespace, and returns the UDP ports
// that the tunnels had. It succeeds if there is nothing to delete.
func RemoveBridgeTunnels(bridge string) (udp []uint16, err error) {
	if udp, err = bridged.Remove(bridge); err != nil {
		err = fmt.Errorf("fastdp: remove tunnels of %s: %w", bridge, err)
	}
	return udp, err
}
