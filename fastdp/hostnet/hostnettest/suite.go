package hostnettest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"testing"

	"github.com/overweave/overweave/fastdp/hostnet"
)

// Subject is an implementation under test, with the means to observe it.
type Subject struct {
	// Attacher has no containers at first.
	Attacher hostnet.Attacher
	// NewNetNS creates an empty namespace. destroy returns when the namespace's interfaces are gone.
	NewNetNS func() (netns string, destroy func())
	// Addresses returns the IPv4 addresses of an interface, and whether the interface exists.
	Addresses func(netns, iface string) (addrs []netip.Prefix, exists bool)
	// Networks is the Attacher's range for named networks, which must be at least a /22. If it is zero, the
	// suite skips the tests of [hostnet.Attachment.Network].
	Networks netip.Prefix
	// TAP turns on the tests of [hostnet.Attachment.TAP].
	TAP bool
}

// TestAttacher checks that an implementation behaves as [hostnet.Attacher] documents. It calls open
// once for each subtest.
func TestAttacher(t *testing.T, open func(*testing.T) Subject) {
	for _, test := range []struct {
		name string
		run  func(suite)
	}{
		{"AttachAndDetach", suite.attachAndDetach},
		{"AttachAgain", suite.attachAgain},
		{"TwoInterfaces", suite.twoInterfaces},
		{"Conflicts", suite.conflicts},
		{"FailureLeavesNothing", suite.failureLeavesNothing},
		{"ContainerExits", suite.containerExits},
		{"Networks", suite.networks},
		{"TAP", suite.tap},
		{"Concurrent", suite.concurrent},
	} {
		t.Run(test.name, func(t *testing.T) { test.run(suite{t, open(t)}) })
	}
}

var (
	first  = netip.MustParsePrefix("10.32.0.1/12")
	second = netip.MustParsePrefix("10.32.0.2/12")
)

type suite struct {
	*testing.T
	Subject
}

func (s suite) attachAndDetach() {
	netns, _ := s.NewNetNS()
	want := net.HardwareAddr{2, 0, 0, 0, 0, 7}
	if mac := s.attach(hostnet.Attachment{Port: "port1", NetNS: netns, MAC: want, Addresses: []netip.Prefix{first}}); !bytes.Equal(mac, want) {
		s.Errorf("MAC address = %s, want %s", mac, want)
	}
	s.wantPorts("port1")
	s.wantAddresses(netns, "ethwe", first)
	for range 2 {
		s.detach("port1")
		s.wantPorts()
		s.wantNoInterface(netns, "ethwe")
	}
}

func (s suite) attachAgain() {
	netns, _ := s.NewNetNS()
	a := hostnet.Attachment{Port: "port1", NetNS: netns, Addresses: []netip.Prefix{first}, Gateway: second.Addr().Next()}
	mac := s.attach(a)
	s.attach(a)
	a.Addresses = []netip.Prefix{second}
	if again := s.attach(a); !bytes.Equal(again, mac) {
		s.Errorf("MAC address changed from %s to %s", mac, again)
	}
	s.wantPorts("port1")
	s.wantAddresses(netns, "ethwe", first, second)
}

func (s suite) twoInterfaces() {
	netns, _ := s.NewNetNS()
	s.attach(hostnet.Attachment{Port: "port2", NetNS: netns, Interface: "eth1", Addresses: []netip.Prefix{second}})
	s.attach(hostnet.Attachment{Port: "port1", NetNS: netns, Addresses: []netip.Prefix{first}})
	s.wantPorts("port1", "port2")
	s.detach("port1")
	s.wantAddresses(netns, "eth1", second)
}

func (s suite) conflicts() {
	netns, _ := s.NewNetNS()
	other, _ := s.NewNetNS()
	s.attach(hostnet.Attachment{Port: "port1", NetNS: netns, Addresses: []netip.Prefix{first}, Gateway: second.Addr()})
	s.refuse(s.Context(), hostnet.Attachment{Port: "port2", NetNS: netns}, hostnet.ErrAttached)
	s.refuse(s.Context(), hostnet.Attachment{Port: "port1", NetNS: other}, hostnet.ErrAttached)
	s.refuse(s.Context(), hostnet.Attachment{Port: "port1", NetNS: netns, Interface: "eth1"}, hostnet.ErrAttached)

	// A second default route is refused, and the address of that call is removed again.
	s.refuse(s.Context(), hostnet.Attachment{Port: "port1", NetNS: netns, Addresses: []netip.Prefix{second}, Gateway: second.Addr().Next()}, nil)
	s.wantPorts("port1")
	s.wantAddresses(netns, "ethwe", first)
	s.wantNoInterface(other, "ethwe")

	s.attach(hostnet.Attachment{
		Port: "port2", NetNS: netns, Interface: "eth1", Addresses: []netip.Prefix{second}, Gateway: second.Addr().Next(), FallbackRoute: true,
	})
}

func (s suite) failureLeavesNothing() {
	netns, _ := s.NewNetNS()
	s.refuse(s.Context(), hostnet.Attachment{Port: "port1", NetNS: "no-such-namespace"}, hostnet.ErrNoNetNS)
	s.refuse(s.Context(), hostnet.Attachment{Port: "port1"}, hostnet.ErrNoNetNS)
	for _, a := range []hostnet.Attachment{
		{},
		{Port: "a-name-that-is-too-long"},
		{Port: "port1", Interface: "a/b"},
		{Port: "port:1"},
		{Port: "default"},
		{Port: "port1", MAC: net.HardwareAddr{1, 0, 0, 0, 0, 1}},
		{Port: "port1", MAC: net.HardwareAddr{2, 0}},
		{Port: "port1", Addresses: []netip.Prefix{{}}},
		{Port: "port1", Addresses: []netip.Prefix{netip.MustParsePrefix("ff02::1/64")}},
	} {
		a.NetNS = netns
		s.refuse(s.Context(), a, nil)
	}
	cancelled, cancel := context.WithCancel(s.Context())
	cancel()
	s.refuse(cancelled, hostnet.Attachment{Port: "port1", NetNS: netns}, context.Canceled)
	s.wantPorts()
	s.wantNoInterface(netns, "ethwe")
}

func (s suite) containerExits() {
	netns, destroy := s.NewNetNS()
	s.attach(hostnet.Attachment{Port: "port1", NetNS: netns, Addresses: []netip.Prefix{first}})
	destroy()
	s.wantPorts()

	restarted, _ := s.NewNetNS()
	s.attach(hostnet.Attachment{Port: "port1", NetNS: restarted, Addresses: []netip.Prefix{second}})
	s.wantPorts("port1")
	s.wantAddresses(restarted, "ethwe", second)
}

func (s suite) networks() {
	if !s.Networks.IsValid() {
		s.Skip("Subject.Networks is not set")
	}
	// member returns the attachment of a host in one of the first /24 subnets of the range.
	netns, _ := s.NewNetNS()
	member := func(subnet, host byte) hostnet.Attachment {
		ip := s.Networks.Masked().Addr().As4()
		ip[2], ip[3] = ip[2]+subnet, host
		addr := netip.PrefixFrom(netip.AddrFrom4(ip), 24)
		return hostnet.Attachment{Port: "port1", NetNS: netns, Addresses: []netip.Prefix{addr}, Network: addr.Masked()}
	}
	a := member(1, 1)
	mac := s.attach(a)
	if again := s.attach(member(1, 2)); !bytes.Equal(again, mac) {
		s.Errorf("MAC address changed from %s to %s", mac, again)
	}
	outsider := hostnet.Attachment{Port: "port1", NetNS: netns}
	s.refuse(s.Context(), member(2, 1), hostnet.ErrAttached)
	s.refuse(s.Context(), outsider, hostnet.ErrAttached)
	s.detach("port1")

	for _, spoil := range []func(*hostnet.Attachment){
		func(a *hostnet.Attachment) { a.Addresses = nil },
		func(a *hostnet.Attachment) { a.Addresses = member(2, 1).Addresses },
		func(a *hostnet.Attachment) { a.Network = a.Addresses[0] },
		func(a *hostnet.Attachment) { a.Network, _ = a.Network.Addr().Prefix(s.Networks.Bits() - 1) },
		func(a *hostnet.Attachment) { a.MAC = net.HardwareAddr{2, 0, 0, 0, 0, 7} },
		func(a *hostnet.Attachment) { a.Network, a.MAC = netip.Prefix{}, mac },
	} {
		invalid := a
		spoil(&invalid)
		s.refuse(s.Context(), invalid, nil)
	}
	s.wantPorts()

	s.attach(outsider)
	s.refuse(s.Context(), a, hostnet.ErrAttached)
	s.detach("port1")
	if again := s.attach(a); !bytes.Equal(again, mac) {
		s.Errorf("the same address got the MAC addresses %s and %s", mac, again)
	}
}

func (s suite) tap() {
	if !s.TAP {
		s.Skip("Subject.TAP is not set")
	}
	a := hostnet.Attachment{Port: "tap1", TAP: true, Addresses: []netip.Prefix{first}}
	mac := s.attach(a)
	chosen := hostnet.Attachment{Port: "tap2", TAP: true, MAC: net.HardwareAddr{2, 0, 0, 0, 0, 7}}
	s.attach(chosen)
	if again := s.attach(hostnet.Attachment{Port: "tap2", TAP: true}); !bytes.Equal(again, chosen.MAC) {
		s.Errorf("MAC address changed from %s to %s", chosen.MAC, again)
	}
	s.detach("tap1")
	s.wantPorts("tap2")
	if again := s.attach(a); !bytes.Equal(again, mac) {
		s.Errorf("the same port got the MAC addresses %s and %s", mac, again)
	}

	netns, _ := s.NewNetNS()
	s.attach(hostnet.Attachment{Port: "port1", NetNS: netns})
	s.refuse(s.Context(), hostnet.Attachment{Port: "port1", TAP: true}, hostnet.ErrAttached)
	s.refuse(s.Context(), hostnet.Attachment{Port: "tap1", NetNS: netns, Interface: "eth1"}, hostnet.ErrAttached)
	s.refuse(s.Context(), hostnet.Attachment{Port: "tap3", NetNS: netns, TAP: true}, nil)
	s.wantPorts("port1", "tap1", "tap2")
	for _, invalid := range []hostnet.Attachment{
		{Port: "tap3", TAP: true, DHCP: true}, {Port: "tap3", TAP: true, Owner: -1}, {Port: "tap3", TAP: true, Queues: 257},
		{Port: "port1", NetNS: netns, Queues: 2}, {Port: "port1", NetNS: netns, Existing: true},
	} {
		s.refuse(s.Context(), invalid, nil)
	}
	s.refuse(s.Context(), hostnet.Attachment{Port: "tap1", TAP: true, Queues: 2}, hostnet.ErrAttached)
	s.refuse(s.Context(), hostnet.Attachment{Port: "tap1", TAP: true, Owner: os.Geteuid() + 1}, hostnet.ErrAttached)
	s.attach(hostnet.Attachment{Port: "tap3", TAP: true, Owner: os.Geteuid(), Queues: 2})
	s.attach(hostnet.Attachment{Port: "tap3", TAP: true})
	s.refuse(s.Context(), hostnet.Attachment{Port: "tap3", TAP: true, Queues: 1}, hostnet.ErrAttached)
	s.detach("tap3")
	s.detach("tap1")
	s.detach("tap2")
	s.wantPorts("port1")
}

func (s suite) concurrent() {
	var ports []string
	var wg sync.WaitGroup
	for i := range 8 {
		netns, _ := s.NewNetNS()
		port := fmt.Sprint("port", i)
		ports = append(ports, port)
		wg.Go(func() {
			if _, err := s.Attacher.Attach(s.Context(), hostnet.Attachment{Port: port, NetNS: netns}); err != nil {
				s.Errorf("Attach(%s): %v", port, err)
			}
		})
	}
	wg.Wait()
	s.wantPorts(ports...)
}

func (s suite) attach(a hostnet.Attachment) net.HardwareAddr {
	s.Helper()
	mac, err := s.Attacher.Attach(s.Context(), a)
	if err != nil || len(mac) != 6 {
		s.Fatalf("Attach(%+v) = %v, %v", a, mac, err)
	}
	return mac
}

// refuse checks that Attach fails, with an error that wraps want unless want is nil.
func (s suite) refuse(ctx context.Context, a hostnet.Attachment, want error) {
	s.Helper()
	if _, err := s.Attacher.Attach(ctx, a); err == nil || want != nil && !errors.Is(err, want) {
		s.Errorf("Attach(%+v) = %v, want an error that wraps %v", a, err, want)
	}
}

func (s suite) detach(port string) {
	s.Helper()
	if err := s.Attacher.Detach(s.Context(), port); err != nil {
		s.Fatalf("Detach(%s): %v", port, err)
	}
}

func (s suite) wantPorts(want ...string) {
	s.Helper()
	if ports, err := s.Attacher.Ports(); err != nil || !slices.Equal(ports, want) {
		s.Errorf("Ports() = %v, %v, want %v", ports, err, want)
	}
}

func (s suite) wantAddresses(netns, iface string, want ...netip.Prefix) {
	s.Helper()
	if addrs, exists := s.Addresses(netns, iface); !exists || !slices.Equal(addrs, want) {
		s.Errorf("%s has addresses %v (exists: %t), want %v", iface, addrs, exists, want)
	}
}

func (s suite) wantNoInterface(netns, iface string) {
	s.Helper()
	if _, exists := s.Addresses(netns, iface); exists {
		s.Errorf("%s exists in %s", iface, netns)
	}
}
