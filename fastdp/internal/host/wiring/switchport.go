package wiring

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"

	"github.com/overweave/overweave/fastdp/handover"
	"github.com/overweave/overweave/fastdp/internal/host/udpsplit"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/port"
)

// kindPacket is the Kind of a Bridge whose switch has no TAP device.
const kindPacket = "packet socket"

// Uplink returns the name of a device whose sent frames enter the overlay like a container's frames.
func (b *Bridge) Uplink() string {
	switch {
	case b.Mode == ModeDirect:
		return b.Name
	case b.Mode == ModeBridged, b.Kind == kindPacket:
		return b.devices.inner
	}
	return b.devices.tap
}

// dropOutdatedPort closes the port of the previous run if that run had other settings. Its TAP device
// would belong to the wrong bridge or datapath, and might have queued frames that are too large.
func (b *Bridge) dropOutdatedPort(noTAP bool) {
	const kind = "port "
	b.portEntry = fmt.Sprintf("%s%s mode=%s mtu=%d notap=%t ", kind, b.Name, b.Mode, b.MTU, noTAP)
	b.files.DropOutdated(kind, b.portEntry)
}

// join opens the port of the switch: a TAP device if possible, else a packet socket. It removes the veth pairs of other modes and
// of Weave Net, which would forward frames twice, or receive flooded frames without a reader.
func (b *Bridge) join(noTAP bool) error {
	if err := b.removePart(Part{partPair, b.devices.dpOuter}); err != nil {
		return err
	}
	if noTAP {
		b.Note = "TAP devices are disabled"
		return b.keepPacket()
	}
	err := b.keepTAP(b.Name)
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, os.ErrPermission) {
		b.Note = err.Error()
		return b.keepPacket()
	}
	if err != nil {
		return err
	}
	b.Kind = "tap"
	return b.removePart(Part{partPair, b.devices.outer})
}

// keepTAP maintains the TAP device, as a port of the bridge if one is given. The device exists only while it is open.
func (b *Bridge) keepTAP(bridge string) error {
	name := b.devices.tap
	return b.host.Start("TAP "+name, func(context.Context) (done device.Changes, err error) {
		links, err := b.host.Select(name)
		if err != nil {
			return nil, err
		}
		if _, exists := links.ByName[name]; !exists || !b.Port.works() {
			if err := b.Port.replace(b.openTAP); err != nil {
				return nil, err
			}
			done = device.Changes{"created"}
		}
		settings := device.Settings{Name: name, Bridge: bridge, Uplink: true, MTU: b.MTU, Owner: b.Name}
		if bridge != "" {
			if settings.MTU, err = b.ReadPortMTU(); err != nil {
				return done, err
			}
		}
		changed, err := device.Configure(settings)
		return append(done, changed...), err
	})
}

// openTAP opens a TAP device with one queue for each processor, so that all processors encrypt frames.
// The previous port must be closed, because a broken port can still hold a device: if the device is removed
// while its queues are being opened, the next queue creates it again.
func (b *Bridge) openTAP() (overlay.SegmentedPort, error) {
	c := port.TAPConfig{Name: b.devices.tap, Queues: min(runtime.GOMAXPROCS(0), maxQueues)}
	resume := func(files []*os.File) (*port.TAP, error) { return port.FileTAP(c, files) }
	tap, err := handover.Open(b.files, b.portEntry+"tap", resume, func() (*port.TAP, error) {
		if exists, err := device.Exists(c.Name); err != nil {
			return nil, err
		} else if exists {
			return nil, fmt.Errorf("TAP device %s: %w: in use by another process", c.Name, os.ErrExist)
		}
		return port.OpenTAP(c)
	})
	if err != nil {
		return nil, err
	}

	tap.JoinDatagrams(func(dst overlay.MAC) bool { return b.splitters.Splits(udpsplit.MAC(dst)) })
	return segmented(tap, nil)
}

// watchSplitters makes the reconciler find the ports that split joined UDP datagrams again.
func (b *Bridge) watchSplitters() {
	b.splitters = udpsplit.NewTable(b.Name, b.host.log)
	b.host.Watch(func(ctx context.Context, _ func()) error {
		b.splitters.Run(ctx)
		return nil
	})
}

// keepPacket maintains the packet socket and its veth pair.
func (b *Bridge) keepPacket() error {
	b.Kind = kindPacket
	if err := b.keepPair(b.devices.outer, false); err != nil {
		return err
	}
	return b.host.Start("packet socket on "+b.devices.outer, func(context.Context) (device.Changes, error) {
		if b.Port.works() {
			return nil, nil
		}
		return device.Changes{"opened"}, b.Port.replace(b.openPacket)
	})
}

func (b *Bridge) openPacket() (overlay.SegmentedPort, error) {
	c := port.PacketConfig{Interface: b.devices.outer}
	resume := func(files []*os.File) (*port.Packet, error) { return port.FilePacket(c, files) }
	return segmented(handover.Open(b.files, b.portEntry+"packet", resume, func() (*port.Packet, error) { return port.OpenPacket(c) }))
}
