package hostnettest

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/kernel/device"
)

// This file has the bad and odd requests for Attach and Detach. The expected results are those of Linux.

func (s *suite) refusedAttach() {
	netns, _ := s.NewNetNS()
	ip := netip.MustParseAddr
	errProtect := errors.New("no protection")

	for _, test := range []struct {
		a    hostnet.Attachment
		want error
	}{
		{hostnet.Attachment{Port: "a-name-that-is-too-long"}, nil},
		{hostnet.Attachment{Port: "port:1"}, nil},
		{hostnet.Attachment{Port: "port%d"}, nil},
		{hostnet.Attachment{Port: "port\xa0"}, nil},
		{hostnet.Attachment{Port: "default"}, nil},
		{hostnet.Attachment{Port: "lo"}, os.ErrExist},
		{hostnet.Attachment{Port: hostnet.DefaultBridge}, os.ErrExist},
		{hostnet.Attachment{Port: "vethwe-tap"}, os.ErrExist},
		{hostnet.Attachment{Interface: "a/b"}, nil},
		{hostnet.Attachment{Interface: "lo"}, device.ErrWrongKind},

		{hostnet.Attachment{NetNS: "no-such-namespace"}, hostnet.ErrNoNetNS},
		{hostnet.Attachment{NetNS: ".."}, hostnet.ErrNoNetNS},
		{hostnet.Attachment{NetNS: "/proc/self/ns/mnt"}, hostnet.ErrNoNetNS},
		{hostnet.Attachment{NetNS: "/proc/self/ns/net"}, nil},

		{hostnet.Attachment{MAC: net.HardwareAddr{1, 0, 0, 0, 0, 1}}, nil},
		{hostnet.Attachment{MAC: net.HardwareAddr{0, 0, 0, 0, 0, 0}}, nil},
		{hostnet.Attachment{MAC: net.HardwareAddr{2, 0}}, nil},
		{hostnet.Attachment{MAC: net.HardwareAddr{}}, nil},

		{hostnet.Attachment{AllowAddresses: []netip.Prefix{{}}}, nil},
		{hostnet.Attachment{AllowAddresses: slices.Repeat(prefixes("10.32.0.9/32"), 33)}, nil},
		{hostnet.Attachment{Addresses: []netip.Prefix{{}}}, nil},
		{hostnet.Attachment{Addresses: prefixes("ff02::1/64")}, nil},
		{hostnet.Attachment{Addresses: prefixes("fe80::1/64")}, nil},
		{hostnet.Attachment{Addresses: prefixes("::1/128")}, nil},
		{hostnet.Attachment{Addresses: prefixes("::ffff:10.32.0.1/108")}, nil},

		{hostnet.Attachment{Gateway: ip("fd00::1")}, nil},
		{hostnet.Attachment{Gateway: first.Addr(), Addresses: []netip.Prefix{first}}, nil},
		{hostnet.Attachment{Gateway: ip("10.47.255.255"), Addresses: []netip.Prefix{first}}, nil},
		{hostnet.Attachment{Gateway: ip("255.255.255.255")}, nil},
		{hostnet.Attachment{Gateway: ip("224.0.0.1")}, nil},
		{hostnet.Attachment{Gateway: ip("0.0.0.0")}, nil},
		{hostnet.Attachment{Gateway: ip("127.0.0.1")}, nil},
		{hostnet.Attachment{Gateway6: ip("::1")}, nil},
		{hostnet.Attachment{Gateway6: ip("10.32.0.2")}, nil},
		{hostnet.Attachment{Gateway6: ip("ff02::2")}, nil},
		{hostnet.Attachment{Gateway6: ip("::")}, nil},
		{hostnet.Attachment{Gateway6: ip("fd00::1"), Addresses: prefixes("fd00::1/64")}, nil},

		{hostnet.Attachment{Network: first.Masked(), Addresses: []netip.Prefix{first}}, errors.ErrUnsupported},
		{hostnet.Attachment{DHCP: true, Addresses: []netip.Prefix{first}}, nil},
		{hostnet.Attachment{Protect: func() error { return errProtect }}, errProtect},
	} {
		a := test.a
		if a.Port == "" {
			a.Port = "port1"
		}
		if a.NetNS == "" {
			a.NetNS = netns
		}
		s.refuse(s.Context(), a, test.want)

		s.wantPorts()
		s.wantNoInterface(netns, "ethwe")
		s.detach("port1") // so that one gap does not fail the other cases
	}

	s.refuse(s.Context(), hostnet.Attachment{NetNS: netns}, nil)
	s.refuse(s.Context(), hostnet.Attachment{Port: "port1"}, hostnet.ErrNoNetNS)

	canceled, cancel := context.WithCancel(s.Context())
	cancel()
	s.refuse(canceled, hostnet.Attachment{Port: "port1", NetNS: netns}, context.Canceled)
	s.wantPorts()
}

// oddAttach has requests that look wrong, but that Linux accepts.
func (s *suite) oddAttach() {
	netns, _ := s.NewNetNS()
	ip := netip.MustParseAddr

	for _, test := range []struct {
		a                 hostnet.Attachment
		addresses, routes string
	}{
		{hostnet.Attachment{}, "", ""},
		{hostnet.Attachment{Gateway: ip("192.0.2.1")}, "", "0.0.0.0/0 via 192.0.2.1"},
		{hostnet.Attachment{Gateway6: ip("fe80::1")}, "", "::/0 via fe80::1"},
		{hostnet.Attachment{Addresses: prefixes("10.32.0.1/12 10.32.0.1/12")}, "10.32.0.1/12", "10.32.0.0/12"},
		{hostnet.Attachment{Addresses: prefixes("10.32.0.1/12 10.32.0.1/24")}, "10.32.0.1/12 10.32.0.1/24", "10.32.0.0/12, 10.32.0.0/24"},
		{hostnet.Attachment{Addresses: prefixes("fd00::1/64 fd00::1/48")}, "fd00::1/64", "fd00::/64"},
		{hostnet.Attachment{Addresses: prefixes("10.32.0.0/12")}, "10.32.0.0/12", "10.32.0.0/12"},
		{hostnet.Attachment{Addresses: prefixes("10.32.0.1/32")}, "10.32.0.1/32", ""},
		{hostnet.Attachment{Addresses: prefixes("10.32.0.1/0")}, "10.32.0.1/0", ""},
		{hostnet.Attachment{Addresses: prefixes("0.0.0.0/8")}, "", ""},
		{hostnet.Attachment{Addresses: prefixes("224.0.0.1/4")}, "224.0.0.1/4", ""},
		{
			hostnet.Attachment{Addresses: prefixes("10.32.0.0/31"), Gateway: ip("10.32.0.1")},
			"10.32.0.0/31", "0.0.0.0/0 via 10.32.0.1, 10.32.0.0/31",
		},
	} {
		a := test.a
		a.Port = "port1"
		a.NetNS = netns
		a.NoMulticastRoute = true
		s.attach(a)

		s.wantAddresses(netns, "ethwe", prefixes(test.addresses)...)
		s.wantRoutes(netns, test.routes)
		s.detach("port1")
	}

	// Nothing keeps two containers from having the same addresses, or an interface from having its port's name.
	other, _ := s.NewNetNS()
	mac := s.attach(hostnet.Attachment{Port: "port1", NetNS: netns, Addresses: []netip.Prefix{first}})
	s.attach(hostnet.Attachment{Port: "port2", NetNS: other, Interface: "port2", Addresses: []netip.Prefix{first}, MAC: mac})
	s.wantRoutes(other, "10.32.0.0/12, 224.0.0.0/4")
}

func (s *suite) refusedDetach() {
	for _, port := range []string{"", "a b", "a-name-that-is-too-long", "lo", hostnet.DefaultBridge} {
		s.wantError("Detach("+port+")", s.host.Detach(s.Context(), port), nil)
	}
	s.detach("unknown")
}

// smallMTU shows that a device needs an MTU of 1,280 bytes for IPv6.
func (s *suite) smallMTU() {
	s.reopen(hostnet.Config{MTU: 1279})
	netns, _ := s.NewNetNS()

	a := hostnet.Attachment{Port: "port1", NetNS: netns, Addresses: []netip.Prefix{first}}
	s.attach(a)

	a.Addresses = prefixes("10.32.0.2/12 fd00::1/64")
	s.refuse(s.Context(), a, nil)
	s.refuse(s.Context(), hostnet.Attachment{Port: "port1", NetNS: netns, Gateway6: netip.MustParseAddr("fd00::2")}, nil)
	s.wantAddresses(netns, "ethwe", first)

	// Unlike Attach, Expose keeps the part of its work that has succeeded.
	s.wantError("Expose with IPv6", s.host.Expose(hostnet.Exposure{Addresses: a.Addresses}), nil)
	s.wantAddresses("", hostnet.DefaultBridge, second)

	s.close()
	_, err := s.Open(s.config(hostnet.Config{IPv6: true}))
	s.wantError("Open with IPv6 and the adopted MTU", err, nil)
}
