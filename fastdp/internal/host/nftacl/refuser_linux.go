package nftacl

import (
	"encoding/binary"
	"net"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/packet/ippacket"
)

// refuserMAC is the source address of refusals. The log does not have the original frame, and no receiver checks it.
var refuserMAC = net.HardwareAddr{0x02, 0x6f, 0x76, 0, 0, 0}

// A refuser sends refusals straight through the ports of workloads, so they need no route, and no filter of the host
// sees them. It keeps its socket open, because closing a packet socket takes several milliseconds.
type refuser struct {
	fd     int
	opened bool
}

// refuse answers an IP packet from the workload behind a port, if the packet may be answered.
func (r *refuser) refuse(port string, mac net.HardwareAddr, packet []byte) error {
	etherType := uint16(unix.ETH_P_IP)
	if packet[0]>>4 == 6 {
		etherType = unix.ETH_P_IPV6
	}
	protocol := binary.BigEndian.AppendUint16(nil, etherType)
	refusal, ok := ippacket.AppendRefusal(nil, slices.Concat(refuserMAC, mac, protocol, packet))
	if !ok {
		return nil
	}
	if err := r.open(); err != nil {
		return err
	}
	device, err := unix.NewIfreq(port)
	if err != nil {
		return err
	}
	if err := unix.IoctlIfreq(r.fd, unix.SIOCGIFINDEX, device); err != nil {
		return err
	}
	return unix.Sendto(r.fd, refusal, 0, &unix.SockaddrLinklayer{Ifindex: int(device.Uint32()), Protocol: binary.NativeEndian.Uint16(protocol)})
}

func (r *refuser) open() error {
	if r.opened {
		return nil
	}
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0) // protocol 0 receives nothing
	if err != nil {
		return err
	}
	if err := unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_QDISC_BYPASS, 1); err != nil { // also bypasses the tc filters
		_ = unix.Close(fd)
		return err
	}
	r.fd, r.opened = fd, true
	return nil
}

func (r *refuser) close() {
	if r.opened {
		_ = unix.Close(r.fd)
	}
	r.opened = false
}
