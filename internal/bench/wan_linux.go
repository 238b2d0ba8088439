package main

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/lab"
)

const wanDevice = "wan"

// openWAN gives a host a TUN device with an MTU of 1500. The device passes TCP segments in GSO batches,
// without which the emulation would need more CPU time than the programs that it measures. It
// also sets the host's congestion control, which only a route may choose freely in a namespace.
func openWAN(h *lab.Host, addr netip.Addr, congestion string) (dev *os.File, err error) {
	err = h.Do(func() error {
		tun := &netlink.Tuntap{
			LinkAttrs: netlink.LinkAttrs{Name: wanDevice}, Mode: netlink.TUNTAP_MODE_TUN,
			Flags: netlink.TUNTAP_NO_PI | netlink.TUNTAP_VNET_HDR, Queues: 1, NonPersist: true,
		}
		if err := netlink.LinkAdd(tun); err != nil {
			return err
		}
		dev = tun.Fds[0]
		raw, err := dev.SyscallConn()
		if err != nil {
			return err
		}
		_ = raw.Control(func(fd uintptr) { err = unix.IoctlSetInt(int(fd), unix.TUNSETOFFLOAD, unix.TUN_F_CSUM|unix.TUN_F_TSO4) })
		// The default limits of 4 to 6 MiB would keep any TCP connection from filling the path.
		buffers := []byte("4096 131072 33554432")
		return errors.Join(err,
			netlink.AddrAdd(tun, &netlink.Addr{IPNet: netlink.NewIPNet(addr.AsSlice())}),
			netlink.LinkSetTxQLen(tun, 10_000), netlink.LinkSetUp(tun),
			netlink.RouteAdd(&netlink.Route{LinkIndex: tun.Index, Dst: &net.IPNet{IP: net.IPv4zero, Mask: net.CIDRMask(0, 32)}, Congctl: congestion}),
			netlink.RouteReplace(&netlink.Route{
				LinkIndex: 1, Dst: netlink.NewIPNet(net.IPv4(127, 0, 0, 1)), Congctl: congestion,
				Table: unix.RT_TABLE_LOCAL, Type: unix.RTN_LOCAL, Scope: netlink.SCOPE_HOST,
			}),
			os.WriteFile("/proc/sys/net/ipv4/tcp_rmem", buffers, 0), os.WriteFile("/proc/sys/net/ipv4/tcp_wmem", buffers, 0))
	})
	return dev, err
}

// emulateWAN passes packets in one direction until a device is closed, as netem would. The bottleneck has
// a tail-drop queue, whose length is given as a time.
func emulateWAN(from, to *os.File, bitsPerSecond float64, rtt, queue time.Duration) {
	type packet struct {
		data []byte
		due  time.Time
	}
	line, free := make(chan packet, 1<<16), make(chan []byte, 1<<16)
	defer close(line)
	go func() {
		for p := range line {
			time.Sleep(time.Until(p.due))
			_, _ = to.Write(p.data) // a failure is a lost packet
			free <- p.data
		}
	}()
	var idleAt time.Time
	for buf := make([]byte, 1<<17); ; {
		n, err := from.Read(buf)
		if err != nil {
			return
		}
		wait := max(0, time.Until(idleAt))
		if wait > queue {
			continue
		}
		idleAt = time.Now().Add(wait + time.Duration(8e9*float64(wireBytes(buf[:n]))/bitsPerSecond))
		var data []byte
		if len(free) > 0 {
			data = <-free
		}
		line <- packet{append(data[:0], buf[:n]...), idleAt.Add(rtt / 2)}
	}
}

// wireBytes returns the size on Ethernet of a packet with a virtio header. Every segment of a batch
// pays for its own headers.
func wireBytes(p []byte) int {
	const virtioHeader, ipHeader, ethernet = 10, 20, 38 // Ethernet includes the preamble and the gap
	segment, ip := int(binary.NativeEndian.Uint16(p[4:])), p[virtioHeader:]
	if segment == 0 {
		return len(ip) + ethernet
	}
	headers := ipHeader + int(ip[ipHeader+12]>>4)*4
	payload := len(ip) - headers
	return payload + (payload+segment-1)/segment*(headers+ethernet)
}
