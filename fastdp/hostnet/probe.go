package hostnet

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

const (
	// probePort is the first port of traceroute, on which other programs do not listen.
	probePort = 33434
	// The payload of an echo starts with one of these prefixes. They differ so that a forged request
	// cannot make two probes respond to each other for ever.
	echoRequest, echoReply = "overweave?", "overweave!"
	echoInterval           = 250 * time.Millisecond
)

// ProbeConfig configures a [Probe].
type ProbeConfig struct {
	// Addresses, Gateway and Gateway6 are as in [Attachment]. The addresses must not be in use.
	Addresses         []netip.Prefix
	Gateway, Gateway6 netip.Addr
	// Network makes the Probe a member of a named network, as in [Attachment]. It is ignored if Bridge is set.
	Network netip.Prefix
	// Bridge is the name of another Linux bridge to connect to, such as Docker's. The default is the
	// Host's bridge.
	Bridge string
}

// A Probe is a temporary container without a process. Its packets take the same path as a container's
// packets, through the same firewall rules, so it shows whether containers would work. A Probe
// responds to [Probe.Echo] until it is closed. It is safe for concurrent use.
type Probe struct {
	ns    *namespace.Handle
	close func() error
}

// OpenProbe creates a network namespace and attaches it like a container. The caller must close the
// Probe before the Host. If the process dies, the kernel removes the Probe.
func (h *Host) OpenProbe(ctx context.Context, c ProbeConfig) (*Probe, error) {
	ns, err := namespace.New()
	if err != nil {
		return nil, fmt.Errorf("open probe: %w", err)
	}
	p := &Probe{ns: ns}
	port, path := PortName(h.engine().Bridge().Name, rand.Text()), p.NetNS()
	var mac net.HardwareAddr
	if c.Bridge == "" {
		if !c.Network.IsValid() { // the MAC address of a member follows from its IP address
			mac = h.engine().ProbeMACs().Take()
		}
		_, err = h.Attach(ctx, Attachment{
			Port: port, NetNS: path, MAC: mac, Addresses: c.Addresses, Gateway: c.Gateway, Gateway6: c.Gateway6,
			Network: c.Network, DefaultNetwork: !c.Network.IsValid(),
		})
	} else {
		_, err = device.Attach(ctx, device.Attachment{Bridge: c.Bridge, HostName: port, NetNS: path, Addresses: c.Addresses, Gateway: c.Gateway, Gateway6: c.Gateway6})
	}
	if err != nil {
		return nil, fmt.Errorf("open probe: %w", errors.Join(err, ns.Close()))
	}
	release := func() error {
		err := h.Detach(context.WithoutCancel(ctx), port)
		if err == nil && mac != nil {
			h.engine().ProbeMACs().Put(mac)
		}
		return errors.Join(err, ns.Close())
	}

	// Each address has its own socket, so that a reply comes from the address that was asked.
	var servers []*net.UDPConn
	var wg sync.WaitGroup
	p.close = sync.OnceValue(func() error {
		for _, server := range servers {
			_ = server.Close() // it is closed only here
		}
		wg.Wait()
		return release()
	})
	for _, addr := range c.Addresses {
		err := ns.Do(func() error {
			server, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(addr.Addr(), probePort)))
			if err == nil {
				servers = append(servers, server)
				wg.Go(func() { serveEcho(server) })
			}
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("open probe: %w", errors.Join(err, p.Close()))
		}
	}
	return p, nil
}

func serveEcho(conn *net.UDPConn) {
	buf := make([]byte, 1<<16)
	for {
		n, from, err := conn.ReadFromUDPAddrPort(buf)
		if err != nil {
			return
		}
		if bytes.HasPrefix(buf[:n], []byte(echoRequest)) {
			copy(buf, echoReply)
			_, _ = conn.WriteToUDPAddrPort(buf[:n], from) // the client repeats its request
		}
	}
}

// Close removes the Probe from the host. Close connections from [Probe.Dial] first. Further calls do
// nothing.
func (p *Probe) Close() error { return p.close() }

// NetNS returns the path of the Probe's network namespace, for example for package balancer. The path is
// valid only in this process, and until Close.
func (p *Probe) NetNS() string { return fmt.Sprintf("/proc/self/fd/%d", p.ns.Fd()) }

// Dial connects from the Probe to an address. The network is "tcp" or "udp".
func (p *Probe) Dial(ctx context.Context, network string, to netip.AddrPort) (conn net.Conn, err error) {
	err = p.ns.Do(func() error { // with a literal address, the dialer stays on this goroutine
		conn, err = new(net.Dialer).DialContext(ctx, network, to.String())
		return err
	})
	return conn, err
}

// Echo sends an IP packet of the given size in bytes to the Probe at an address, and waits for a
// response of the same size. A size of 0 selects a small packet. Echo repeats the packet until ctx is
// done, and follows path MTU discovery as an application would. It uses UDP, because many firewalls
// make an exception for ICMP.
//
// If the address belongs to an ordinary container, its kernel usually responds that the port is
// closed. The error then wraps [syscall.ECONNREFUSED].
func (p *Probe) Echo(ctx context.Context, to netip.Addr, size int) error {
	conn, err := p.Dial(ctx, "udp", netip.AddrPortFrom(to, probePort))
	if err != nil {
		return fmt.Errorf("echo: %w", err)
	}
	defer conn.Close()
	headers := 20 + 8
	if to.Is6() {
		headers = 40 + 8
	}
	request := make([]byte, min(max(size-headers, len(echoRequest)), 1<<16))
	reply := make([]byte, len(request))
	copy(request, echoRequest)
	for ctx.Err() == nil {
		next := time.Now().Add(echoInterval)
		_ = conn.SetDeadline(next) // conn is open
		n := 0
		if _, err = conn.Write(request); err == nil {
			n, err = conn.Read(reply)
		}
		switch {
		case n == len(request) && bytes.HasPrefix(reply, []byte(echoReply)):
			return nil
		case errors.Is(err, syscall.ECONNREFUSED):
			return fmt.Errorf("echo: %w", err)
		}
		time.Sleep(time.Until(next)) // an ICMP error ends the read early
	}
	return fmt.Errorf("echo %s: no response: %w", to, ctx.Err())
}
