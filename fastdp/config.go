package fastdp

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"runtime"
	"time"

	"github.com/overweave/overweave/fastdp/handover"
	"github.com/overweave/overweave/fastdp/internal/link"
	"github.com/overweave/overweave/fastdp/internal/simkernel"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
	"github.com/overweave/overweave/odp"
)

const (
	// DefaultPort is the default UDP port of tunnels: the default TCP port of the mesh plus one.
	DefaultPort = 6784
	// DefaultMTU leaves room for the tunnel and encryption headers in a packet of 1,460 bytes.
	DefaultMTU = 1376
	// DefaultHold is the default of [Config.Hold].
	DefaultHold = time.Minute

	minMTU = 576
	maxMTU = link.MaxFrame - overlay.HeaderLen

	// Defaults of durations in a Config.
	defaultSweep = 5 * time.Second
	defaultIdle  = 5 * time.Minute

	defaultMaxFlows = 1 << 18
	maxReaders      = 16
)

// Config configures a Datapath.
type Config struct {
	// Self is the name of this peer. Required.
	Self peer.Name
	// Forwarder decides where frames go. It must be shared with the [vswitch.Switch] that uses the
	// datapath's overlays. Required.
	Forwarder *vswitch.Forwarder
	// Name is a network device name. Its meaning depends on the back end:
	//
	//   - With Open vSwitch (Bridge is empty), it is the name of the kernel datapath and of the
	//     datapath's own device. The default is "datapath". Run creates the datapath, or adopts an
	//     existing datapath with its flows and ports. The offload self-test brings the device up.
	//   - With Bridge, it optionally names an existing device that the VXLAN devices use as their
	//     lower device, so that deleting it also deletes the tunnels. It does not affect routing,
	//     but its MTU must exceed MTU by at least 70 bytes. There is no default.
	Name string
	// Bridge selects the back end for kernels without Open vSwitch; see [ProbeBridge]. It names the
	// Linux bridge to which the containers and UserPort are attached. The bridge must exist, and
	// UserPort is required. This back end ignores HostPort, Readers, Idle and all fields of ODP
	// except NetNS.
	Bridge string
	// Shortcut, if not nil, lets some frames bypass Bridge. It has no effect with Open vSwitch.
	Shortcut Shortcut
	// Port is the UDP port of the tunnels for inbound connections. It must be the TCP port of the
	// mesh plus one, because peers derive it that way. The default is DefaultPort.
	Port uint16
	// MTU is the size of the largest IP packet on the overlay, in bytes. The default is DefaultMTU.
	// Attached devices must not have a larger MTU. Heartbeats of this size verify that the path
	// carries it.
	MTU int
	// UserPort names the device, such as a TAP, that connects the datapath to the [vswitch.Switch].
	// It carries local frames for peers that only other overlays reach, and is attached as soon as
	// it exists. If it is empty, the datapath passes such frames to user space as upcalls.
	UserPort string
	// HostPort makes the datapath's own device (see Name) a local port, through which the host
	// itself can use the overlay network.
	HostPort bool
	// Protector guards and encrypts the tunnels. If it is nil, the tunnel ports are open, and
	// encrypted connections get no link.
	Protector Protector
	// ProtectorErr optionally says why Protector is nil, such as the error of ipsec.Probe. The status of
	// encrypted connections then shows this cause along with [ErrNoProtector].
	ProtectorErr error
	// ODP configures access to the kernel. The zero value selects this host's kernel, in the
	// current network namespace.
	ODP odp.Config
	// Readers is the number of goroutines that handle upcalls from local ports. The datapath starts
	// half as many again for upcalls from tunnels. The default is GOMAXPROCS. The value is limited
	// to the number of CPUs, and to 16.
	Readers int
	// MaxFlows limits the number of flows. Frames that would need further flows go through user
	// space. The default is 262,144. With Bridge, it limits the remote MAC addresses, to 16,384 at most.
	MaxFlows int
	// Hold is how long flows to an unreachable peer are kept, so that a restart at either end does
	// not interrupt traffic. The default is one minute, and a negative value disables it. Revoked
	// and forgotten peers get no hold time; see [vswitch.Forwarder.SetEvicted].
	Hold time.Duration
	// HostExists, if not nil, reports whether an underlay address belongs to a host that is known to
	// exist, for example from the list of nodes of a cluster. The hold time of such a host does not
	// run out while its kernel has sent or reflected frames within the last five minutes, however long
	// its daemon is down. The function must not block. Hold must be several times longer than Sweep.
	HostExists func(netip.Addr) bool
	// Sweep is the interval at which flows and ports are compared with the kernel. 0 means 5 s.
	// The FDB entries of a bridge with hundreds of containers are read in only some of the sweeps.
	Sweep time.Duration
	// Idle is the time after which an unused flow is removed. 0 means 5 min.
	Idle time.Duration
	// Handover, if not nil, keeps the sockets on which the kernel passes frames to user space open between
	// runs, so that those frames are queued during a restart. Close the Store after Run has returned.
	Handover *handover.Store
	// Log receives warnings and details. Nil discards them.
	Log *slog.Logger

	kernelField // set only by simulations
}

type kernelField = simkernel.Carrier

// withDefaults returns the configuration with the defaults filled in.
func (c Config) withDefaults() Config {
	if c.Bridge == "" {
		c.Name = cmp.Or(c.Name, "datapath")
	}
	c.Port = cmp.Or(c.Port, DefaultPort)
	c.MTU = cmp.Or(c.MTU, DefaultMTU)
	c.Readers = min(cmp.Or(c.Readers, runtime.GOMAXPROCS(0)), maxReaders)
	c.MaxFlows = cmp.Or(c.MaxFlows, defaultMaxFlows)
	c.Hold = max(cmp.Or(c.Hold, DefaultHold), 0)
	c.Sweep = cmp.Or(c.Sweep, defaultSweep)
	c.Idle = cmp.Or(c.Idle, defaultIdle)
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	return c
}

func (c Config) check() error {
	switch {
	case !c.Self.IsValid():
		return fmt.Errorf("Config.Self is required: %w", peer.ErrInvalidName)
	case c.Forwarder == nil:
		return errors.New("Config.Forwarder is required")
	case c.Forwarder.Self() != c.Self:
		return fmt.Errorf("Config.Forwarder belongs to %s, not to %s: %w", c.Forwarder.Self(), c.Self, peer.ErrInvalidName)
	case len(c.Name) > 15 || len(c.UserPort) > 15 || len(c.Bridge) > 15:
		return errors.New("device name is longer than 15 bytes")
	case c.Bridge != "" && c.UserPort == "":
		return errors.New("Config.UserPort is required with Config.Bridge")
	case c.MTU < minMTU || c.MTU > maxMTU:
		return fmt.Errorf("MTU %d is not between %d and %d", c.MTU, minMTU, maxMTU)
	case c.Readers < 0:
		return errors.New("Config.Readers must not be negative")
	case c.MaxFlows < 0:
		return errors.New("Config.MaxFlows must not be negative")
	case c.Sweep < 0:
		return errors.New("Config.Sweep must not be negative")
	case c.Idle < 0:
		return errors.New("Config.Idle must not be negative")
	}
	return nil
}
