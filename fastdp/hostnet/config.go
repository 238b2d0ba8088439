package hostnet

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net/netip"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/handover"
	"github.com/overweave/overweave/fastdp/internal/host"
	"github.com/overweave/overweave/fastdp/internal/host/gate"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/record"
)

// DefaultBridge is the default name of the bridge.
const DefaultBridge = "weave"

const defaultDockerBridge = "docker0"

// Mode selects the devices between the containers and the overlay.
type Mode string

const (
	// ModeBridge connects containers to a Linux bridge and forwards frames in user space. It works
	// on every kernel.
	ModeBridge Mode = "bridge"
	// ModeBridgedFastdp connects containers to a Linux bridge, and the bridge to a kernel datapath.
	ModeBridgedFastdp Mode = "bridged_fastdp"
	// ModeFastdp connects containers directly to a kernel datapath. It is not limited to the 1,023
	// ports of a Linux bridge, but traffic between containers bypasses netfilter.
	ModeFastdp Mode = "fastdp"
	// ModeBridgedVXLAN connects containers to a Linux bridge with VXLAN devices. It needs no Open
	// vSwitch. The kernel forwards known unicast between neighbours, and user space the other frames.
	ModeBridgedVXLAN Mode = "bridged_vxlan"
)

// Config configures a [Host]. Only Peer is required.
type Config struct {
	// Peer is the result of mesh.Router.Local. The peer's name becomes the MAC address of the bridge. The port of
	// the mesh defaults to 6783, and VXLAN uses the next UDP port. A program without a mesh sets only the name.
	Peer overlay.Local
	// Bridge is the name of the bridge, or of the datapath in ModeFastdp. The default is
	// DefaultBridge. If another program created a bridge of this name, the Host adds ports to it but
	// does not change its settings.
	Bridge string
	// Mode selects the devices. The default is the first of ModeBridgedFastdp, ModeBridgedVXLAN and
	// ModeBridge that the kernel supports.
	Mode Mode
	// CheckVXLAN, if not nil, is called before ModeBridgedVXLAN is used. If it returns an error, the
	// Host uses ModeBridge and reports the error in [Status]. It does the same if the peer has a password
	// and the kernel cannot encrypt tunnels.
	CheckVXLAN func() error
	// MTU is the MTU of the containers' interfaces in bytes. The default is the MTU of an adopted
	// bridge, or else 1376, which fits every overlay with encryption into packets of 1,460 bytes.
	MTU int
	// NoTAP connects the switch with a packet socket instead of a TAP device, which is slower. It
	// makes ModeBridge the default, and has no effect in the other modes.
	NoTAP bool
	// NoMulticastSnooping turns the bridge's IGMP and MLD snooping off, and that of the switch.
	NoMulticastSnooping bool
	// MaxPortMACs limits the MAC addresses that the Linux bridge learns from one container. Frames from
	// further addresses are dropped until entries age out; kernels before 5.18 only stop learning. The
	// default is 1024, and a negative value removes the limit. ModeFastdp has a fixed limit of 4096.
	MaxPortMACs int
	// IPv6 makes the firewall accept the containers' IPv6 traffic, which Docker may otherwise drop. Set
	// it if you attach containers with IPv6 addresses. It requires an MTU of at least 1280.
	IPv6 bool

	// AddressRanges turns on the address guard. Inside the IPv4 and IPv6 ranges that it returns, a container may use only
	// the Addresses and AllowAddresses in the latest call of Attach or Prepare. That covers IP packets, ARP and neighbour
	// discovery. The function is called like NetworksExist, and also by Open. After a restart, list the containers in
	// Attached. The guard needs tc filters or nftables on a Linux bridge; without both, [Status.Unguarded] says so.
	AddressRanges func() []netip.Prefix
	// The RA guard drops IPv6 router advertisements from containers, which could otherwise make themselves
	// the default gateway of all other containers. It is on unless NoRAGuard is set, and has the same requirements as
	// the address guard. RAGuard, which IPv6 implies, extends it to containers with [Attachment.NoDefaultGuards].
	RAGuard, NoRAGuard bool
	// SpoofGuard is the strict form of the address guard. It drops frames from a container unless they use the MAC
	// address that its interface had when it was attached, and one of its Addresses or AllowAddresses. It also drops
	// VLAN tags, protocols other than IP and ARP, and unicast from IPv6 link-local addresses except
	// ICMPv6. A container that forwards packets needs [Attachment.Router].
	// Open fails without nftables on a Linux bridge.
	SpoofGuard bool

	// Networks turns on the isolation of named networks (package ipam/network). It is the IPv4 range that
	// contains their subnets. A container then exchanges frames only with the members of its
	// [Attachment.Network], and a container without a network with no member at all. Set it on every
	// host, including hosts without members. It needs a Linux bridge and nftables support for bridges;
	// without them, [Status.Unisolated] says so, and Attach refuses members.
	Networks netip.Prefix
	// NetworksExist reports whether the cluster has named networks. While it returns false and the host has no
	// members, the ports get no backstop, or lose it after ten minutes, and Close removes the rules
	// for Networks. Nil counts as true. It is called concurrently by Run, Attach and Close, so it must be quick.
	// Call [Host.WakeTasks] when its result changes.
	NetworksExist func() bool
	// NoBackstop turns off the tc filters and routing rules that enforce the guards and keep networks apart while the
	// nftables rules are missing, as after "nft flush ruleset". See also [Attachment.IngressQdisc] and [Status.Unbacked].
	NoBackstop bool

	// DockerBridge is the name of Docker's bridge; the default is "docker0". While that device exists,
	// the firewall drops connections from it to the overlay and to this host's peer ports, so that a
	// container must be attached to reach the overlay.
	DockerBridge string
	// AllowDockerBridge turns that protection off.
	AllowDockerBridge bool
	// AllowWorkloadPeers lets containers reach the ports of the mesh although it admits peers without a password, so
	// that they can join it as fully trusted peers. By default, such a host drops the packets that containers send
	// to its own peer ports, or via this host to those ports of any machine outside the overlay. Traffic between
	// containers is not affected.
	AllowWorkloadPeers bool

	// Attached lists containers that were attached before Open. The Host finds the ports that it
	// created by itself, so you need this field only to adopt another program's ports and to restore
	// Hairpin after a repair, and the guards' view of each container after a restart. Only the fields Port, Hairpin,
	// Router, Exposed, NoDefaultGuards, Addresses, AllowAddresses and Network are used, and
	// DHCP, Gateway and Existing for virtual machines. Leave Addresses nil if they are unknown; an empty list
	// says that the container has no address.
	Attached []Attachment
	// Store keeps a record of the devices that the Host has created; see package mesh/state. Open and
	// Close write it. With this record, a later run can change Mode or Bridge and remove the old
	// devices, and it keeps the previous mode by default while containers are attached. Store may
	// be nil if Mode and Bridge never change.
	Store record.Store
	// Handover, if not nil, keeps the TAP device or packet socket behind [Host.Port] open between runs, so
	// that the kernel queues frames during a restart. It is also the default for the datapath of
	// [Host.NewDatapath]. Close it after the Host. If Store is a State of package mesh/state, its
	// handover is the default.
	Handover *handover.Store

	// Log receives a message for each repair and each new fault. Nil discards the messages.
	Log *slog.Logger
}

// Validate returns the error with which [Open] would refuse c on any host. It does not touch the
// kernel, so it needs no privileges and works on every system.
func (c Config) Validate() error {
	switch {
	case !c.Peer.Name.IsValid():
		return errors.New("hostnet: missing Config.Peer; set it to the result of mesh.Router.Local")
	case c.Peer.Listen.Port() == math.MaxUint16:
		return errors.New("hostnet: the port of the mesh must be below 65535, because kernel tunnels use the next port")
	case c.Mode != "" && c.Mode != ModeBridge && c.Mode != ModeBridgedFastdp && c.Mode != ModeFastdp && c.Mode != ModeBridgedVXLAN:
		return fmt.Errorf("hostnet: unknown mode %q (valid: %s, %s, %s, %s)", c.Mode, ModeBridge, ModeBridgedFastdp, ModeBridgedVXLAN, ModeFastdp)
	case c.Networks.IsValid() && !c.Networks.Addr().Is4():
		return fmt.Errorf("hostnet: Config.Networks %s is not an IPv4 range", c.Networks)
	case c.RAGuard && c.NoRAGuard:
		return errors.New("hostnet: Config.RAGuard and Config.NoRAGuard are both set")
	case c.MTU != 0 && (c.MTU < 68 || c.MTU > 65535): // the limits of IPv4, RFC 791
		return fmt.Errorf("hostnet: invalid MTU %d: want 68 to 65535", c.MTU)
	case c.Mode == ModeFastdp && c.SpoofGuard:
		return fmt.Errorf("spoof guard: %w", host.ErrBypassed)
	}
	if err := device.CheckNames(cmp.Or(c.Bridge, DefaultBridge), cmp.Or(c.DockerBridge, defaultDockerBridge)); err != nil {
		return fmt.Errorf("hostnet: %w", err)
	}
	if c.IPv6 {
		return host.CheckMTU6(cmp.Or(c.MTU, fastdp.DefaultMTU))
	}
	return nil
}

// withDefaults validates c and fills in its defaults.
func (c Config) withDefaults() (Config, error) {
	c.RAGuard = c.RAGuard || (c.IPv6 && !c.NoRAGuard)
	c.Bridge = cmp.Or(c.Bridge, DefaultBridge)
	c.DockerBridge = cmp.Or(c.DockerBridge, defaultDockerBridge)
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
	return c, c.Validate()
}

// forEngine sorts the fields by the part of the engine that uses them.
func (c Config) forEngine() (host.Config, error) {
	state, err := host.LoadWiring(c.Store)
	if err != nil {
		return host.Config{}, err
	}

	var attached []host.Attachment
	for _, a := range c.Attached {
		attached = append(attached, a.forEngine())
	}

	mac := c.Peer.Name.Bytes()
	return host.Config{
		Config: gate.Config{
			Bridge:     c.Bridge,
			PeerPort:   host.PeerPort(c.Peer),
			RAGuard:    c.RAGuard,
			NoRAGuard:  c.NoRAGuard,
			SpoofGuard: c.SpoofGuard,
			NoBackstop: c.NoBackstop,
			Networks:   c.Networks,
			Log:        c.Log,
		},
		Wiring: wiring.Config{
			Name:        c.Bridge,
			MAC:         mac[:],
			Mode:        wiring.Mode(c.Mode),
			MTU:         c.MTU,
			NoTAP:       c.NoTAP,
			CheckVXLAN:  host.CheckVXLAN(c.Peer, c.CheckVXLAN),
			NoSnooping:  c.NoMulticastSnooping,
			MaxPortMACs: c.MaxPortMACs,
			Wiring:      state,
			Save:        func(w wiring.Wiring) error { return host.SaveWiring(c.Store, w) },
			Files:       host.Handover(c.Handover, c.Store),
		},
		Peer:              c.Peer,
		IPv6:              c.IPv6,
		DockerBridge:      c.DockerBridge,
		AllowDockerBridge: c.AllowDockerBridge,
		GuardPeerPorts:    c.Peer.Open && !c.AllowWorkloadPeers,
		NetworksExist:     c.NetworksExist,
		Ranges:            c.AddressRanges,
		Attached:          attached,
	}, nil
}
