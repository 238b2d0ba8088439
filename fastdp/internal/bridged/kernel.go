package bridged

import (
	"crypto/sha256"
	"fmt"
	"net/netip"

	"github.com/overweave/overweave/fastdp/internal/retain"
	"github.com/overweave/overweave/fastdp/internal/translate"
	"github.com/overweave/overweave/mesh/overlay"
)

// Mark is the packet mark of tunnel packets that the kernel delivers. It has no bit in common with
// the marks of kube-proxy, Weave Net, Calico, Cilium and Tailscale.
const Mark = 0x57

// These prefixes start the names of senders and reflectors.
const (
	senderPrefix    = "vethwe-o"
	reflectorPrefix = "vethwe-e"
)

// senderName returns the name of the sender for a local address.
func senderName(bridge string, local netip.Addr) string {
	sum := sha256.Sum256([]byte(bridge + " " + local.String()))
	return fmt.Sprintf("%s%x", senderPrefix, sum[:4])[:15]
}

// reflectorName returns the name of the reflector for a local address.
func reflectorName(bridge string, local netip.Addr) string {
	return reflectorPrefix + senderName(bridge, local)[len(senderPrefix):]
}

// kernel is the Linux part of a Driver. All methods except close are safe for concurrent use.
type kernel interface {
	// read returns the present state, and makes it the basis of the next write. Unless withPorts is true,
	// it omits the FDB entries of the containers' ports, and the result has no local and reserved addresses.
	read(withPorts bool) (reading, error)
	// previousTargets returns the IP addresses that the previous run knew. Call it between the first read and write.
	previousTargets() map[netip.Addr]overlay.MAC
	// write makes the kernel match the plan, changing only the differences. It continues after an
	// error, and returns the state that it has achieved.
	write(plan) (Snapshot, error)
	// writeLocal is a cheaper write for a plan that differs from the last plan only in some local addresses.
	writeLocal(local map[overlay.MAC]int, changed []overlay.MAC) error
	// send sends a VXLAN packet from user space.
	send(p Path, packet []byte) error
	// sendFromHost directs frames without addresses into a tunnel while f sends one through the
	// sender's device.
	sendFromHost(p Path, vni translate.VNI, f func(device string) error) error
	// sendProbe sends a frame without addresses through the sender's device.
	sendProbe(p Path, vni translate.VNI, frame []byte) error
	// dropped reports whether the host has dropped packets of a sender since the previous call.
	dropped() bool
	// close leaves the state in the kernel. The handler is not called afterwards.
	close()
}

// An Opener gives a Driver access to a kernel other than Linux.
type Opener interface {
	open(Config, handler) (kernel, error)
}

// handler receives the events of a kernel. Its methods are called concurrently, and must not retain
// their arguments.
type handler interface {
	// packet handles a UDP datagram to a tunnel port that the kernel did not deliver.
	packet(from translate.Outer, udp []byte, scratch *[1]overlay.Frame)
	// probe handles a frame without addresses that the receiver has decapsulated. partial is true if
	// its checksum is left to a device, and segment is its GSO size or 0.
	probe(frame []byte, partial bool, segment int)
	// used reports the first frame to an offloaded address after a pause, if the plan asks for that.
	used(overlay.MAC)
	// devicesChanged signals that a device may need repair.
	devicesChanged()
	// tableDamaged reports that another program has changed the nftables table, which is about to be restored.
	tableDamaged()
}

// reading is the state of the kernel.
type reading struct {
	remote   map[overlay.MAC]Offload // without the names of the peers
	echoes   map[overlay.MAC]Offload // the entries for echo addresses
	paths    []Path
	local    map[overlay.MAC]int     // the ports of the addresses that the bridge has learned, and its own address
	reserved map[overlay.MAC]bool    // permanent and static entries of the bridge, which must not be replaced
	traffic  map[overlay.MAC]traffic // since the previous reading
	damaged  bool                    // another program has changed a device or an FDB since the last write
}

// remnants returns the tunnels that a previous run has left in the kernel.
func (r reading) remnants() (found []retain.Remnant) {
	for _, path := range r.paths {
		found = append(found, retain.Remnant{Tunnel: retain.Tunnel{Key: retain.Key{Endpoints: path, To: retain.Nobody}}})
	}
	for _, o := range r.remote {
		found = append(found, retain.Remnant{Tunnel: retain.Tunnel{Key: o.key()}, Sends: true})
	}
	for mac, o := range r.echoes {
		found = append(found, retain.Remnant{Tunnel: retain.Tunnel{Key: o.key(), Echo: mac, From: o.VNI.Src()}, Sends: true})
	}
	return found
}

// traffic counts the offloaded frames to and from a remote address.
type traffic struct{ sent, received overlay.Counter }
