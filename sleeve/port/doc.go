// Package port connects an overlay switch to the host's network stack. [OpenTAP] creates a TAP
// device, which you would usually add to a bridge. [OpenPacket] opens a packet socket on an
// existing interface, usually one end of a veth pair whose other end is in a bridge. Both implement
// [overlay.Port]. For tests, package overlaytest provides an in-memory port.
//
// # Reading frames
//
// ReadFrames uses the capacity of each buffer, and shortens the buffer to its frame. The same
// batch therefore serves every call:
//
//	for {
//		n, err := p.ReadFrames(frames)
//		if err != nil {
//			return err
//		}
//		handle(frames[:n])
//	}
//
// If you cut the buffers from one allocation, limit their capacity with slab[i:j:j], so that they do
// not overlap.
//
// # Offloads
//
// Both kinds of port use the kernel's segmentation and checksum offloads, so a single system call
// can transfer a GSO frame of up to 64 KiB. ReadFrames and WriteFrames pass GSO frames through
// intact, which preserves the offloads between containers on different hosts. Read returns ordinary
// frames instead: the port segments them and fills in their checksums.
//
// By default, WriteFrames splits a UDP GSO frame into its datagrams. The kernel would hand such a
// frame to a packet socket as one long datagram, which breaks sandboxes such as gVisor. Use
// [TAP.JoinDatagrams] to name the destinations for which the kernel splits the frame in time.
//
// A packet socket cannot receive SCTP GSO frames, or UDP GSO frames before Linux 6.2. Such frames
// are dropped and counted as malformed. To avoid this, disable the offloads on the sending end of
// the veth pair:
//
//	ethtool -K END tx-udp-segmentation off tx-sctp-segmentation off
//
// TAP devices do not need this step. GSO frames inside a tunnel such as VXLAN or Geneve are
// segmented by the port. You can avoid that work by also disabling tx-udp_tnl-segmentation and
// related offloads.
//
// # Queues
//
// A TAP device can have several queues, each read by its own goroutine; see [TAPConfig]. A small
// eBPF program assigns each flow to one queue, including its fragments, so frames within a flow stay in
// order. If the process may not load that program, as in a user namespace, the device gets one queue.
// Bursts of frames are read and written with io_uring where the kernel allows it, and one by one otherwise.
//
// When the reader of a port falls behind, the port moves the kernel's backlog into a fair queue
// (FQ-CoDel, RFC 8290) of at most 8 MiB. Small flows then overtake bulk flows, and bulk flows get
// ECN marks or lose frames. QueueStatus counts these signals. [The queueing design] has the
// details.
//
// # Requirements
//
// The package works only on Linux. On other systems, opening a port fails with
// [errors.ErrUnsupported]. TAP devices require CAP_NET_ADMIN and packet sockets require
// CAP_NET_RAW, in the user namespace that owns the network namespace. Several queues also require
// CAP_BPF or CAP_SYS_ADMIN on the host.
//
// [The queueing design]: https://github.com/overweave/overweave/blob/main/docs/design/queueing.md
package port

import (
	"sync/atomic"

	"github.com/overweave/overweave/sleeve/internal/fq"
)

// TAPConfig configures a TAP device.
type TAPConfig struct {
	// Name is the name of the device, at most 15 bytes. The device is created if it does not exist. Required.
	Name string
	// MTU is the device's MTU in bytes. Zero keeps the current value, which is 1500 for a new
	// device.
	MTU int
	// Queues is the number of queues, at most 16. Zero means one. If there are several, the caller
	// must read every queue with [TAP.ReadQueue].
	Queues int
}

// PacketConfig configures a packet socket.
type PacketConfig struct {
	// Interface is the name of an existing interface. Required.
	Interface string
}

// Status holds the state of a port and counts the frames dropped since it was opened.
type Status struct {
	// TooLong counts frames that did not fit into the buffer of the reader.
	TooLong uint64 `json:"too_long"`
	// Malformed counts frames from the kernel with an inconsistent virtio network header.
	Malformed uint64 `json:"malformed"`
	// Overflows counts frames that the kernel dropped because they were not read in time. Packet sockets only.
	Overflows uint64 `json:"overflows"`
	// Refused counts written frames that the kernel rejected because the device was down, its queue
	// was full, or its MTU was too small.
	Refused uint64 `json:"refused"`
	// Offloads maps each offload to "in use" or to the reason why it is not in use. It also reports
	// the number of queues.
	Offloads map[string]string `json:"offloads,omitempty"`
}

const inUse = "in use"

// counters holds the counters that Status reports.
type counters struct {
	tooLong, malformed, overflows, refused atomic.Uint64
	queue                                  fq.Counters
}

func (c *counters) status() Status {
	return Status{
		TooLong: c.tooLong.Load(), Malformed: c.malformed.Load(), Overflows: c.overflows.Load(), Refused: c.refused.Load(),
	}
}
