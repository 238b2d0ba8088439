package netstack

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/network/arp"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv6"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/icmp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/port/internal/plain"
)

const (
	// DefaultMTU is the default for Config.MTU, in bytes. It matches the MTU of containers on an
	// underlay with an MTU of 1500.
	DefaultMTU = 1376

	minMTU = 1280 // of IPv6
	maxMTU = 65521
	nic    = tcpip.NICID(1)
)

// Config configures a Port.
type Config struct {
	// Name is shown in status reports. Empty means "netstack".
	Name string
	// MAC is the Ethernet address. Zero means a random address.
	MAC overlay.MAC
	// Accept, if not nil, is called concurrently for every frame that is addressed to the port. If it returns
	// false, the frame is ignored. The frame has a complete Ethernet header, and must not be retained.
	Accept func(frame []byte) bool
	// Addresses lists the stack's IP addresses with their prefix lengths. Use [Port.AddAddress] to
	// add more later.
	Addresses []netip.Prefix
	// Gateway is the next hop for destinations outside the subnets of Addresses. If it is zero,
	// such destinations are unreachable unless [Port.SetRoutes] adds a route.
	Gateway netip.Addr
	// MTU is the largest IP packet, in bytes, from 1280 to 65521. Zero means DefaultMTU.
	MTU int
}

func (c *Config) check() error {
	switch {
	case c.MTU < minMTU || c.MTU > maxMTU:
		return fmt.Errorf("Config.MTU %d is not between %d and %d", c.MTU, minMTU, maxMTU)
	case c.MAC.IsGroup():
		return fmt.Errorf("Config.MAC %s is a group address", c.MAC)
	}
	return nil
}

// Port is a TCP/IP stack with one Ethernet interface. The application uses [Port.DialContext],
// [Port.Listen], [Port.ListenPacket] and [Port.JoinGroup]. The switch exchanges frames with the
// stack through the methods of [overlay.SegmentedPort]. A Port is safe for concurrent use, except
// that only one goroutine may read frames at a time.
type Port struct {
	// These fields do not change after Open.
	name   string
	accept func([]byte) bool // may be nil
	mtu    int
	stack  *stack.Stack
	link   *link
	pacer  *pacer // nil except under testing/synctest

	// These fields belong to the reader.
	batch []*stack.PacketBuffer
	plain *plain.Reader

	tooLong, malformed atomic.Uint64

	listenMu  sync.Mutex
	listeners []*socket // may include closed sockets

	routeMu sync.Mutex
	routes  map[tcpip.Route]bool // from SetRoutes

	closed  chan struct{}
	closing sync.Once
}

var _ overlay.SegmentedPort = (*Port)(nil)

// Open starts a stack. The caller must close it.
func Open(c Config) (*Port, error) {
	c.MTU, c.Name = cmp.Or(c.MTU, DefaultMTU), cmp.Or(c.Name, "netstack")
	if c.MAC == (overlay.MAC{}) {
		_, _ = rand.Read(c.MAC[:]) // never fails
		c.MAC[0] = c.MAC[0]&^1 | 2 // unicast, locally administered
	}
	if err := c.check(); err != nil {
		return nil, fmt.Errorf("netstack: %w", err)
	}
	p := &Port{name: c.Name, accept: c.Accept, mtu: c.MTU, link: newLink(c.MAC, c.MTU), closed: make(chan struct{})}
	p.plain = plain.NewReader(p.ReadFrames, &p.tooLong, &p.malformed)
	options := stack.Options{
		NetworkProtocols: []stack.NetworkProtocolFactory{
			withICMPFilter(ipv4.NewProtocolWithOptions(ipv4.Options{IGMP: ipv4.IGMPOptions{Enabled: true}})),
			withICMPFilter(ipv6.NewProtocolWithOptions(ipv6.Options{MLD: ipv6.MLDOptions{Enabled: true}})),
			arp.NewProtocol,
		},
		TransportProtocols: []stack.TransportProtocolFactory{tcp.NewProtocol, udp.NewProtocol, icmp.NewProtocol4, icmp.NewProtocol6},
		HandleLocal:        true,
		NUDConfigs:         resolution(),
	}
	if inBubble() {
		p.stack, p.pacer = newPacedStack(options)
	} else {
		p.stack = stack.New(options)
	}
	if err := p.configure(c); err != nil {
		return nil, errors.Join(err, p.Close())
	}
	return p, nil
}

func (p *Port) configure(c Config) error {
	if err := p.stack.CreateNIC(nic, p.link); err != nil {
		return fmt.Errorf("netstack: interface: %w", toError(err))
	}
	if err := tuneTCP(p.stack); err != nil {
		return err
	}
	for _, onLink := range []netip.Prefix{netip.MustParsePrefix("224.0.0.0/4"), netip.MustParsePrefix("255.255.255.255/32"), netip.MustParsePrefix("ff00::/8")} {
		p.stack.AddRoute(tcpip.Route{Destination: toSubnet(onLink), NIC: nic})
	}
	if c.Gateway.IsValid() {
		all := netip.PrefixFrom(c.Gateway.Unmap(), 0).Masked()
		p.stack.AddRoute(tcpip.Route{Destination: toSubnet(all), NIC: nic, Gateway: toAddress(c.Gateway)})
	}
	for _, a := range c.Addresses {
		if err := p.AddAddress(a); err != nil {
			return err
		}
	}
	return nil
}

// resolution returns settings that retransmit ARP requests and neighbour solicitations every 100
// ms, for 2 s. The first requests are lost while the overlay's links are being established.
func resolution() stack.NUDConfigurations {
	c := stack.DefaultNUDConfigurations()
	c.RetransmitTimer, c.MaxMulticastProbes = 100*time.Millisecond, 20
	return c
}

// tuneTCP enables SACK and the automatic tuning of receive buffers.
func tuneTCP(s *stack.Stack) error {
	sack, moderate := tcpip.TCPSACKEnabled(true), tcpip.TCPModerateReceiveBufferOption(true)
	for _, option := range []tcpip.SettableTransportProtocolOption{&sack, &moderate} {
		if err := s.SetTransportProtocolOption(tcp.ProtocolNumber, option); err != nil {
			return fmt.Errorf("netstack: TCP option %T: %w", option, toError(err))
		}
	}
	return nil
}

// AddAddress adds an IP address with its prefix length. It announces an IPv4 address with a
// gratuitous ARP request, because other hosts may have cached the MAC address of its previous owner.
func (p *Port) AddAddress(a netip.Prefix) error {
	addr := a.Addr().Unmap()
	if !a.IsValid() || addr.IsUnspecified() || addr.IsMulticast() {
		return fmt.Errorf("netstack: invalid address %s", a)
	}
	protocol := protocolOf(addr)
	err := p.stack.AddProtocolAddress(nic, tcpip.ProtocolAddress{
		Protocol:          protocol,
		AddressWithPrefix: toPrefix(a),
	}, stack.AddressProperties{})
	if err != nil {
		return fmt.Errorf("netstack: address %s: %w", a, toError(err))
	}
	p.stack.AddRoute(tcpip.Route{Destination: toSubnet(netip.PrefixFrom(addr, a.Bits())), NIC: nic})
	if addr.Is4() {
		p.link.announce(addr)
	}
	return nil
}

// MAC returns the Ethernet address.
func (p *Port) MAC() overlay.MAC { return overlay.MAC([]byte(p.link.LinkAddress())) }

// SetMAC changes the Ethernet address, which must be a unicast address. Call it before AddAddress, so
// that no neighbour has cached the previous address.
func (p *Port) SetMAC(mac overlay.MAC) { p.link.SetLinkAddress(tcpip.LinkAddress(mac[:])) }

// Name returns [Config.Name], or its default.
func (p *Port) Name() string { return p.name }

// MTU returns the size of the largest IP packet, in bytes.
func (p *Port) MTU() int { return p.mtu }

// Close implements [overlay.Port]. It makes all sockets fail and waits for the stack's goroutines
// to exit.
func (p *Port) Close() error {
	p.closing.Do(func() {
		close(p.closed)
		if p.pacer != nil {
			p.pacer.close()
		}
		p.stack.Close()
		p.link.close()
		p.stack.Wait()
	})
	return nil
}

// Status is a snapshot of a Port. The counters start at zero.
type Status struct {
	Overflows uint64 `json:"overflows"` // outgoing frames dropped because the switch did not read them in time
	TooLong   uint64 `json:"too_long"`  // outgoing frames that did not fit in the reader's buffer
	Malformed uint64 `json:"malformed"` // incoming frames with an invalid header, length or checksum
}

// Status returns the port's drop counters.
func (p *Port) Status() Status {
	return Status{Overflows: p.link.overflows.Load(), TooLong: p.tooLong.Load(), Malformed: p.malformed.Load()}
}
