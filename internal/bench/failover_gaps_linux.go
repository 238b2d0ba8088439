package main

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp"
)

// restTime is how long a kernel tunnel takes at most to slow its probes down.
const restTime = 27 * time.Second

// allHosts is a multicast group that every container has joined. Like a broadcast, it always takes the tree.
var allHosts = netip.MustParseAddrPort("224.0.0.1:9")

// idle pauses the ping until the path between hosts 1 and 2 is idle.
func (c *site) idle() {
	c.ping.paused.Store(true)
	c.sleep(restTime)
}

func (c *site) idleThenCut() {
	c.idle()
	c.drop(between...)
}

// dropTunnel breaks the unencrypted kernel tunnel between hosts 1 and 2, and leaves their other links alone.
func (c *site) dropTunnel() {
	vxlan := fmt.Sprint(" udp dport ", fastdp.DefaultPort)
	c.drop(between[0]+vxlan, between[1]+vxlan)
}

func (c *site) resume() {
	c.since = time.Now()
	c.ping.paused.Store(false)
}

func (c *site) breakIdleTunnel() {
	c.idleThenCut()
	c.resume()
}

// breakSteadyPath cuts the path between hosts 1 and 2 once a sweep of the kernel's counters has seen the ping.
func (c *site) breakSteadyPath() {
	c.sleep(5 * time.Second)
	c.drop(between...)
}

func (c *site) changeAddress() {
	c.run(c.hosts[2].Namespace, "ip", "addr del 10.99.2.2/24 dev eth0", "addr add 10.99.2.3/24 dev eth0",
		"route replace 10.99.0.0/16 via 10.99.2.1 metric 2")
}

// roamWhileIdle changes the address of host 2 while it sends nothing that would reveal the new address.
func (c *site) roamWhileIdle() {
	c.ping.paused.Store(true)

	// A leaf checks its address once a second. A fixed wait would measure only one phase of that timer.
	c.sleep(restTime + rand.N(time.Second))
	c.changeAddress()
	c.resume()
}

// resolveAgain continues the ping with empty ARP caches.
func (c *site) resolveAgain() {
	c.run(c.containers[2], "ip", "neigh flush all")
	c.run(c.containers[1], "ip", "neigh flush all")
	c.resume()
}

func (c *site) resolveWithout(host int) {
	c.ping.paused.Store(true)
	c.stop(host, syscall.SIGKILL)
	c.sleep(3 * time.Second)
	c.resolveAgain()
}

// ownerFirewall lets only the UDP packets of root's sockets leave host 1.
func (c *site) ownerFirewall() {
	c.run(c.hosts[1].Namespace, "nft", "add table ip owner", "add chain ip owner output { type filter hook output priority 0; }",
		"add rule ip owner output meta skuid 0 accept", "add rule ip owner output meta l4proto udp drop")
}

// multicast replaces the ping by a stream from container 1 to allHosts, and returns the arrivals at container 2.
func (c *site) multicast() *pinger {
	c.ping.paused.Store(true)
	var conns [2]net.PacketConn
	for i := range conns {
		c.try(func() (err error) { conns[i], err = c.containers[i+1].ListenPacket("udp4", ":9"); return err })
		if c.err != nil {
			return new(pinger)
		}
		c.add(conns[i].Close)
	}
	arrivals := new(pinger)
	go arrivals.receive(conns[1], false)
	go func() {
		for pause(c.ctx, failoverPing) == nil {
			_, _ = conns[0].WriteTo([]byte{0}, net.UDPAddrFromAddrPort(allHosts)) // an error shows as a gap
		}
	}()
	return arrivals
}

// measure watches a stream from now on, and makes its longest gap the result.
func (c *site) measure(arrivals *pinger) {
	c.since = time.Now()
	c.sleep(c.watch)
	c.result = arrivals.longestGap(c.since)
}

func (c *site) idleBroadcast() {
	c.idleThenCut()
	c.measure(c.multicast())
}

func (c *site) multicastRelayOff() {
	arrivals := c.multicast()
	c.sleep(restTime)
	c.drop("iifname r3", "oifname r3")
	c.measure(arrivals)
}

// multicastLossy makes the relay lose 30 % of its packets. The scenario fails unless the losses end.
func (c *site) multicastLossy() {
	arrivals := c.multicast()
	c.sleep(restTime)
	c.drop("iifname r3 numgen random mod 100 < 30", "oifname r3 numgen random mod 100 < 30")
	c.measure(arrivals)
	c.await("the tree to avoid the lossy relay", func() bool { return arrivals.longestGap(time.Now().Add(-5*time.Second)) < 3*failoverPing })
}

// freezeAmongThousand measures how long it takes until each of 1,000 peers reports a frozen peer.
func (c *site) freezeAmongThousand() {
	m := &meshBench{o: meshOptions{peers: 1000, processes: 1, steady: c.watch, timeout: 2 * failoverLimit}}
	c.try(func() error { return m.run(c.ctx, io.Discard) })
	c.overlay, c.result = "none", m.reported
}

// vpnOverOverlay connects hosts 1 and 2 by a VPN whose packets cross the overlay, and then cuts the real
// path. Frames have to stay on the relay, although the VPN answers probes.
func (c *site) vpnOverOverlay() {
	for host := 1; host <= 2; host++ {
		c.try(func() error { return c.startVPN(host) })
		c.run(c.hosts[host].Namespace, "ip", fmt.Sprintf("addr add 100.64.0.%d/24 dev vpn", host), "link set vpn up mtu 1280")
		c.stop(host, syscall.SIGTERM) // a daemon announces its addresses when it connects
		c.launch(host)
	}
	c.await("connections", func() bool { return c.connected(1) && c.connected(2) })
	c.sleep(failoverWarmUp)
	c.drop(between...)
	c.since = time.Now()
}

// startVPN tunnels the packets of a TUN device on a host in UDP, from the host's container to the other container.
func (c *site) startVPN(host int) error {
	const port = 51820
	var tun *os.File
	if err := c.hosts[host].Do(func() (err error) { tun, err = openTUN("vpn"); return err }); err != nil {
		return err
	}
	context.AfterFunc(c.ctx, func() { _ = tun.Close() })
	conn, err := c.containers[host].ListenPacket("udp4", fmt.Sprint(":", port))
	if err != nil {
		return err
	}
	c.add(conn.Close)
	forward := func(read, write func([]byte) (int, error)) {
		buf := make([]byte, 1500)
		for n, err := read(buf); err == nil; n, err = read(buf) {
			_, _ = write(buf[:n]) // a VPN may lose packets
		}
	}
	udp, other := conn.(*net.UDPConn), netip.AddrPortFrom(containerAddr(3-host), port)
	go forward(udp.Read, tun.Write)
	go forward(tun.Read, func(b []byte) (int, error) { return udp.WriteToUDPAddrPort(b, other) })
	return nil
}

func openTUN(name string) (*os.File, error) {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open /dev/net/tun: %w", err)
	}
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		_ = unix.Close(fd)
		return nil, fmt.Errorf("create TUN device %s: %w", name, err)
	}
	return os.NewFile(uintptr(fd), name), nil
}
