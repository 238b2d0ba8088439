package netdev

import (
	"encoding/binary"
	"os"
	"runtime"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/ethtool"
)

// With PACKET_VNET_HDR, each frame on a packet socket is preceded by a struct virtio_net_hdr in
// native byte order, which describes the offloads.
const (
	vnetHeader     = 10
	vnetNeedsCsum  = 1
	vnetGSOTCPv4   = 1
	vnetGSOType    = 1 // offsets
	vnetHeaderLen  = 2
	vnetGSOSize    = 4
	vnetCsumStart  = 6
	vnetCsumOffset = 8
)

// Send transmits a frame on a device.
func (d Devices) Send(device string, f Frame) error {
	fd, err := d.Socket(unix.AF_PACKET, unix.SOCK_RAW, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	if err := unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_VNET_HDR, 1); err != nil {
		return os.NewSyscallError("setsockopt", err)
	}
	ifr, err := unix.NewIfreq(device)
	if err != nil {
		return err
	}
	if err := unix.IoctlIfreq(fd, unix.SIOCGIFINDEX, ifr); err != nil {
		return os.NewSyscallError("ioctl", err)
	}
	b := make([]byte, vnetHeader, vnetHeader+len(f.Data))
	b[0], b[vnetGSOType] = vnetNeedsCsum, vnetGSOTCPv4
	binary.NativeEndian.PutUint16(b[vnetHeaderLen:], uint16(f.Headers))
	binary.NativeEndian.PutUint16(b[vnetGSOSize:], uint16(f.Segment))
	binary.NativeEndian.PutUint16(b[vnetCsumStart:], uint16(f.ChecksumStart))
	binary.NativeEndian.PutUint16(b[vnetCsumOffset:], uint16(f.ChecksumOffset))
	to := &unix.SockaddrLinklayer{
		Protocol: binary.NativeEndian.Uint16([]byte{unix.ETH_P_IP >> 8, unix.ETH_P_IP & 0xff}), Ifindex: int(ifr.Uint32()), Halen: 6,
	}
	return os.NewSyscallError("sendto", unix.Sendto(fd, append(b, f.Data...), unix.MSG_DONTWAIT, to))
}

// Offloads reports whether a device accepts packets with partial checksums.
func (d Devices) Offloads(device string) (on bool, err error) {
	fd, err := d.Socket(unix.AF_INET, unix.SOCK_DGRAM, 0)
	if err != nil {
		return false, err
	}
	defer unix.Close(fd)
	return ethtool.Checksums(fd, device)
}

// SetOffloads sets whether a device accepts GSO packets and packets with partial checksums. With
// offloads off, the kernel segments packets and completes their checksums in software.
func (d Devices) SetOffloads(device string, on bool) error {
	fd, err := d.Socket(unix.AF_INET, unix.SOCK_DGRAM, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	return ethtool.SetChecksums(fd, device, on)
}

// Socket opens a socket in the namespace.
func (d Devices) Socket(domain, typ, protocol int) (fd int, err error) {
	open := func() {
		fd, err = unix.Socket(domain, typ|unix.SOCK_CLOEXEC, protocol)
		err = os.NewSyscallError("socket", err)
	}
	runtime.LockOSThread()
	here := d.NetNS == 0 || d.isHere()
	if here {
		open()
	}
	runtime.UnlockOSThread()
	if here {
		return fd, err
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		// The thread is never unlocked, so it exits with this goroutine and no other goroutine runs
		// in the namespace.
		runtime.LockOSThread()
		if err = os.NewSyscallError("setns", unix.Setns(d.NetNS, unix.CLONE_NEWNET)); err == nil {
			open()
		}
	}()
	<-done
	return fd, err
}

// isHere reports whether the calling thread is already in the namespace. That avoids setns, which
// requires privileges even for the current namespace.
func (d Devices) isHere() bool {
	var want, here unix.Stat_t
	return unix.Fstat(d.NetNS, &want) == nil && unix.Stat("/proc/thread-self/ns/net", &here) == nil && want.Dev == here.Dev && want.Ino == here.Ino
}

// InNewNamespace calls f on a thread in a temporary network namespace, which requires CAP_SYS_ADMIN.
func InNewNamespace(f func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() == unix.Getpid() {
			// The main thread never exits, and /proc/PID would show its namespace from now on.
			defer runtime.UnlockOSThread()
			done <- InNewNamespace(f)
		} else if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			done <- os.NewSyscallError("unshare", err)
		} else {
			done <- f() // the thread stays locked, so it ends with the goroutine, and the namespace with it
		}
	}()
	return <-done
}
