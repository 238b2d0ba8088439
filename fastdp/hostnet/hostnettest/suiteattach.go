package hostnettest

import (
	"bytes"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"

	"github.com/overweave/overweave/fastdp/hostnet"
)

func (s *suite) attachAndDetach() {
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

func (s *suite) attachAgain() {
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

func (s *suite) twoInterfaces() {
	netns, _ := s.NewNetNS()
	s.attach(hostnet.Attachment{Port: "port2", NetNS: netns, Interface: "eth1", Addresses: []netip.Prefix{second}})
	s.attach(hostnet.Attachment{Port: "port1", NetNS: netns, Addresses: []netip.Prefix{first}})
	s.wantPorts("port1", "port2")
	s.detach("port1")
	s.wantAddresses(netns, "eth1", second)
}

func (s *suite) conflicts() {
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

func (s *suite) containerExits() {
	netns, destroy := s.NewNetNS()
	s.attach(hostnet.Attachment{Port: "port1", NetNS: netns, Addresses: []netip.Prefix{first}})
	destroy()
	s.wantPorts()

	restarted, _ := s.NewNetNS()
	s.attach(hostnet.Attachment{Port: "port1", NetNS: restarted, Addresses: []netip.Prefix{second}})
	s.wantPorts("port1")
	s.wantAddresses(restarted, "ethwe", second)
}

func (s *suite) networks() {
	s.reopen(hostnet.Config{Networks: allNetworks})
	if s.host.Status().Unisolated != "" { // as in ModeFastdp
		netns, _ := s.NewNetNS()
		a := hostnet.Attachment{Port: "port1", NetNS: netns, Addresses: prefixes("10.64.0.1/24"), Network: netip.MustParsePrefix("10.64.0.0/24")}
		s.refuse(s.Context(), a, nil)
		return
	}

	// member returns the attachment of a host in one of the first /24 subnets of the range.
	netns, _ := s.NewNetNS()
	member := func(subnet, host byte) hostnet.Attachment {
		ip := allNetworks.Masked().Addr().As4()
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
		func(a *hostnet.Attachment) { a.Network, _ = a.Network.Addr().Prefix(allNetworks.Bits() - 1) },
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

	// A container with an address in a network must name its network, in either order of attaching.
	forgetful := hostnet.Attachment{Port: "port2", NetNS: netns, Interface: "eth1", Addresses: member(1, 2).Addresses}
	s.refuse(s.Context(), forgetful, nil)
	s.detach("port1")
	s.attach(forgetful)
	s.refuse(s.Context(), a, nil)

	forgetful.DefaultNetwork = true
	s.attach(forgetful)
	s.attach(a)
}

func (s *suite) tap() {
	s.requireTAP()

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

func (s *suite) concurrent() {
	var ports []string
	var wg sync.WaitGroup
	for i := range 8 {
		netns, _ := s.NewNetNS()
		port := fmt.Sprint("port", i)
		ports = append(ports, port)
		wg.Go(func() {
			if _, err := s.host.Attach(s.Context(), hostnet.Attachment{Port: port, NetNS: netns}); err != nil {
				s.Errorf("Attach(%s): %v", port, err)
			}
		})
	}
	wg.Wait()
	s.wantPorts(ports...)
}

func (s *suite) existingTAP() {
	s.requireTAP()

	a := hostnet.Attachment{Port: "vm1", TAP: true, Existing: true, MAC: net.HardwareAddr{2, 0, 0, 0, 0, 7}}
	s.refuse(s.Context(), a, nil)

	s.AddTAP("vm1")
	s.refuse(s.Context(), hostnet.Attachment{Port: "vm1", TAP: true}, hostnet.ErrAttached)
	s.attach(a)
	s.attach(a)
	s.wantPorts("vm1")

	a.MAC = net.HardwareAddr{2, 0, 0, 0, 0, 8}
	s.refuse(s.Context(), a, hostnet.ErrAttached)

	s.attach(hostnet.Attachment{Port: "tap1", TAP: true})
	s.refuse(s.Context(), hostnet.Attachment{Port: "tap1", TAP: true, Existing: true}, hostnet.ErrAttached)
	for _, other := range []string{"lo", hostnet.DefaultBridge, "vethwe-tap"} {
		s.refuse(s.Context(), hostnet.Attachment{Port: other, TAP: true, Existing: true}, nil)
	}

	s.detach("vm1")
	if d, exists := s.device("", "vm1"); !exists || d.Up || d.Master != "" {
		s.Errorf("the released device is %+v (exists: %t), want it down and without a master", d, exists)
	}
}
