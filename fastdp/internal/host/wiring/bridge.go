package wiring

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"

	"github.com/overweave/overweave/fastdp/handover"
	"github.com/overweave/overweave/fastdp/internal/host/firewall"
	"github.com/overweave/overweave/fastdp/internal/host/udpsplit"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/prereq"
	"github.com/overweave/overweave/odp"
)

// Mode determines how containers are connected to the overlays. The names are those of Weave Net.
type Mode string

// Modes.
const (
	// ModeBridge uses a Linux bridge, and overlays in user space.
	ModeBridge Mode = "bridge"
	// ModeBridged uses a Linux bridge connected to a datapath in the kernel.
	ModeBridged Mode = "bridged_fastdp"
	// ModeDirect connects containers to a datapath in the kernel, without a bridge.
	ModeDirect Mode = "fastdp"
	// ModeVXLAN uses a Linux bridge with VXLAN devices. Weave Net does not have it.
	ModeVXLAN Mode = "bridged_vxlan"
)

// DefaultBridge is the name of the bridge of Weave Net.
const DefaultBridge = "weave"

const (
	// defaultMTU leaves room for the headers of every overlay with encryption on an underlay with an MTU of 1460 bytes, the
	// smallest common one. It is also the default of Weave Net.
	defaultMTU = 1376
	maxTAPMTU  = 65535 - 14 // a TAP device counts the Ethernet header

	// maxQueues limits the number of queues of the TAP device, because the reader of each queue needs buffers for GSO frames.
	maxQueues = 8
)

// Config configures [Open].
type Config struct {
	// Name is the name of the bridge, or of the datapath in ModeDirect.
	Name string
	// MAC is the MAC address of the bridge: the peer's name, as in Weave Net.
	MAC net.HardwareAddr
	// Mode is the configured mode, "" to choose one.
	Mode Mode
	// MTU is the configured MTU, 0 to choose one.
	MTU int
	// NoTAP disables TAP devices.
	NoTAP bool
	// CheckVXLAN returns why ModeVXLAN must not be used, if so. A nil function rules that mode out.
	CheckVXLAN func() error
	// NoSnooping turns the bridge's multicast snooping off.
	NoSnooping bool
	// MaxPortMACs limits the MAC addresses on each container port: 0 for the default, negative for no limit.
	MaxPortMACs int
	// Wiring are the parts created by previous runs, and Save stores them after a change.
	Wiring Wiring
	Save   func(Wiring) error
	// Ports returns the host's ends of the veth pairs of all attached containers.
	Ports func() []string
	// InUse reports that containers of a previous run are still connected, so that the mode of that
	// run is kept unless Mode is set.
	InUse bool
	// Files keeps the port open between runs. It may be nil.
	Files *handover.Store
}

// Bridge is the host's bridge and the port that connects the switch to it. Its reconciler tasks create the devices at the start
// and repair them later. Its exported fields are constant after Open.
type Bridge struct {
	Name     string
	Adopted  bool // created by a previous run
	MTU      int  // of containers, and of the bridge if a daemon created it
	Mode     Mode
	Port     *LivePort
	Kind     string // type of the port, for the status
	Note     string // why the preferred type is not used
	Datapath string // name of the datapath, or of the anchor in ModeVXLAN; "" if none

	ports      func() []string       // of attached containers
	firewall   func() firewall.Rules // set by KeepFirewall
	own        bool                  // created by a daemon; the settings of other bridges are not changed
	mac        net.HardwareAddr      // of the bridge, or of the datapath's local port
	noSnooping bool
	devices    deviceNames
	host       *Reconciler
	splitters  *udpsplit.Table // the destinations for which the TAP device may join datagrams
	files      *handover.Store
	portEntry  string             // the name of the port in files, without its type
	wiring     Wiring             // what daemons have created on this host
	save       func(Wiring) error // stores wiring
	gone       bool               // the datapath was removed, including its tunnels
	previous   *Config            // describes the devices before a change of mode; nil if the mode has not changed
	reverting  bool               // set by RevertOnClose
}

// Open creates the bridge for the configured mode, or adopts an existing one, and connects the switch to it. If no mode is
// configured and containers are attached, it uses the mode of the previous run, to whose bridge they are connected.
// If a change of mode fails, Open restores the devices of the previous mode.
func (b *Bridge) Open(c Config, r *Reconciler) error {
	links, err := r.Links()
	if err != nil {
		return err
	}
	if err := b.plan(c, links); err != nil {
		return err
	}

	b.host = r
	b.Port = newLivePort(r.Poke)
	b.previous = b.previousConfig(c, links)

	if _, exists := links.ByName[b.Name]; exists && b.Name == DefaultBridge {
		if err := endWeaveNetEncryption(b.modeOfWeaveNet(links) != ""); err != nil { // the state is harmless, and the next start retries
			r.log.Warn("IPsec state of Weave Net not removed", "err", err)
		}
	}

	b.dropOutdatedPort(c.NoTAP)
	b.watchSplitters()
	if err := b.convert(links); err != nil {
		return errors.Join(err, b.revert())
	}
	if err := b.open(c.NoTAP); err != nil {
		b.RevertOnClose()
		return errors.Join(prereq.Explain(err, b.Mode.features()...), b.Close())
	}

	b.limitPorts(c.MaxPortMACs)
	return nil
}

// KeepFirewall makes the reconciler maintain the firewall rules that wanted describes; see [firewall.Keep].
// The rules are removed with the bridge.
func (b *Bridge) KeepFirewall(wanted func() firewall.Rules) (*firewall.Keeper, error) {
	if err := b.record(Part{partFirewall, b.Name}); err != nil {
		return nil, err
	}
	b.firewall = wanted
	return firewall.Keep(b.host.Loop, b.Name, wanted, b.host.log), nil
}

// IsOwn reports whether a daemon has created the bridge, and not another program.
func (b *Bridge) IsOwn() bool { return b.own }

// TAP returns the name of the TAP device, which is a port of the bridge or of the datapath.
func (b *Bridge) TAP() string { return b.devices.tap }

// DatapathPair returns the name of the end of a veth pair that connects the datapath to the bridge in ModeBridged.
func (b *Bridge) DatapathPair() string { return b.devices.dpOuter }

// TunnelsRemoved reports whether Close has removed the datapath with its tunnels.
func (b *Bridge) TunnelsRemoved() bool { return b.gone }

// choose selects the mode in which Weave Net uses the bridge, else the best one that the kernel supports: with a datapath, if TAP
// devices are available too.
func (b *Bridge) choose(noTAP bool, links Links) {
	b.Mode = ModeBridge
	if noTAP {
		return
	}
	if mode := b.modeOfWeaveNet(links); mode != "" {
		b.Mode = mode
		return
	}
	if b.MTU >= maxTAPMTU {
		b.Note = "the bridge's MTU is too large for kernel tunnels"
		return
	}
	if err := checkDatapath(); err != nil {
		b.Note = err.Error()
		return
	}
	b.Mode = ModeBridged
}

// checkDatapath returns an error if the host cannot use the modes with an Open vSwitch datapath.
func checkDatapath() error {
	if err := checkOpenVSwitch(); err != nil {
		return err
	}
	return checkTAP()
}

func checkOpenVSwitch() error {
	err := withDatapaths(func(context.Context, *odp.Conn) error { return nil })
	if errors.Is(err, odp.ErrNotSupported) {
		return fmt.Errorf("no Open vSwitch: %w", prereq.OpenVSwitch.Missing())
	}
	return err
}

func checkTAP() error {
	tun, err := os.OpenFile("/dev/net/tun", os.O_RDWR, 0)
	if err == nil {
		_ = tun.Close()
	}
	return prereq.Explain(err, prereq.FastUserSpace)
}

// features returns what the kernel must support for a mode.
func (m Mode) features() []prereq.Feature {
	switch m {
	case ModeBridged, ModeDirect:
		return []prereq.Feature{prereq.Basics, prereq.Datapath}
	case ModeVXLAN:
		return []prereq.Feature{prereq.Basics, prereq.BridgedTunnels}
	}
	return []prereq.Feature{prereq.Basics}
}

// open creates the devices. Each depends on those before it.
func (b *Bridge) open(noTAP bool) error {
	if err := b.host.Start("device names", b.restoreNames); err != nil {
		return err
	}
	if b.Mode != ModeDirect {
		if err := b.keep(Part{partBridge, b.Name}, b.ensureBridge); err != nil {
			return err
		}
	}
	switch b.Mode {
	case ModeBridge:
		return b.join(noTAP)
	case ModeVXLAN:
		return b.openVXLAN()
	case ModeBridged:
		b.Datapath = b.devices.datapath
		if err := b.keepPair(b.devices.dpOuter, true); err != nil {
			return err
		}
	case ModeDirect:
		b.Datapath = b.Name
	}
	if err := b.keep(Part{partDatapath, b.Datapath}, b.ensureDatapath); err != nil {
		return err
	}
	b.Kind = "datapath, tap"
	return b.keepTAP("")
}

// keep creates a part of the host's configuration, and adds a task to maintain it.
func (b *Bridge) keep(p Part, ensure Ensurer) error {
	if err := b.record(p); err != nil {
		return err
	}
	err := b.host.Start(p.Kind+" "+p.Name, ensure)
	if errors.Is(err, device.ErrWrongKind) || errors.Is(err, os.ErrExist) {
		err = fmt.Errorf("%w; %w", err, ErrLeftover)
	}
	return err
}

func (b *Bridge) ensureBridge(context.Context) (device.Changes, error) {
	if b.own {
		return device.EnsureBridge(device.Bridge{Name: b.Name, MAC: b.mac, MTU: b.MTU, NoSnooping: b.noSnooping, Owner: b.Name})
	}
	links, err := b.host.Select(b.Name)
	switch l, exists := links.ByName[b.Name]; {
	case err != nil:
		return nil, err
	case !exists:
		return nil, fmt.Errorf("bridge %s: %w", b.Name, device.ErrNoDevice)
	case l.Kind != "bridge":
		return nil, fmt.Errorf("bridge %s: %w", b.Name, device.ErrWrongKind)
	case !l.Up:
		return nil, fmt.Errorf("bridge %s is down; it was made by another program, which must bring it up", b.Name)
	}
	return nil, nil
}

// keepPair maintains the veth pair whose inner end is a port of the bridge. It removes a pair with a different outer end, which
// belongs to another mode.
func (b *Bridge) keepPair(outer string, offload bool) error {
	return b.keep(Part{partPair, outer}, func(context.Context) (device.Changes, error) {
		mtu, err := b.ReadPortMTU()
		if err != nil {
			return nil, err
		}
		return replacePair(device.Pair{Bridge: b.Name, Inner: b.devices.inner, Outer: outer, MTU: mtu, Offload: offload, Owner: b.Name})
	})
}

// replacePair is like [device.EnsurePair], but replaces a pair that has another outer end.
func replacePair(p device.Pair) (device.Changes, error) {
	done, err := device.EnsurePair(p)
	if !errors.Is(err, device.ErrWrongKind) {
		return done, err
	}

	if err := device.RemovePair(p.Inner); err != nil {
		return nil, err
	}
	return device.EnsurePair(p)
}

// ensureDatapath creates the datapath unless it exists, and sets its local port up.
func (b *Bridge) ensureDatapath(context.Context) (device.Changes, error) {
	links, err := b.host.Select(b.Datapath)
	if err != nil {
		return nil, err
	}
	switch l, exists := links.ByName[b.Datapath]; {
	case exists && l.Kind != linkKinds[partDatapath]:
		return nil, fmt.Errorf("datapath %s: %w", b.Datapath, device.ErrWrongKind)
	case !exists:
		if err := ensureDatapath(b.Datapath); err != nil {
			return nil, err
		}
	}
	return device.Configure(device.Settings{Name: b.Datapath, MTU: b.MTU, MAC: b.mac, Owner: b.Name})
}

// Close disconnects the switch from the bridge. It removes the devices created by this or a previous run, unless containers use
// them or the host has an address on the overlay: connections through a router survive a restart of the daemon.
func (b *Bridge) Close() error {
	err := b.closePort()
	if b.reverting {
		err = errors.Join(err, b.revert())
	}

	if len(b.ports()) > 0 || len(b.firewall().Exposed) > 0 {
		return err
	}
	return errors.Join(err, b.removeAll())
}

func (b *Bridge) closePort() error {
	if err := b.Port.Close(); !errors.Is(err, net.ErrClosed) {
		return err
	}
	return nil
}
