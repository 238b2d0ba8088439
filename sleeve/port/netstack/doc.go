// Package netstack provides a user-space TCP/IP stack that plugs into an overlay switch as a port.
// It gives a program its own IP address, MAC address and sockets on the overlay network, without
// privileges or a network device.
//
//	p, err := netstack.Open(netstack.Config{
//		Addresses: []netip.Prefix{netip.MustParsePrefix("10.32.0.7/12")},
//	})
//	_, err = dataplane.Attach(dataplane.Config{Router: router, Host: dataplane.PortHost(p), Carriers: carriers})
//	l, err := p.Listen("tcp", ":80")
//
// Most programs should use package station, which combines this stack with everything else needed
// to join a network.
//
// The stack is gVisor's. It responds to ARP and ping, and reports multicast memberships with IGMP
// and MLD. Its sockets implement the interfaces of package net and return the same errors. It
// accepts only IP addresses, so the caller must resolve host names. A destination without a route fails
// with an error that matches both ENETUNREACH and EHOSTUNREACH.
//
// A Port that is opened inside a [testing/synctest] bubble runs on the bubble's clock.
//
// # Offloads
//
// TCP GSO frames pass between the stack and the switch without being segmented, as they would
// between a kernel and a network card with segmentation offload. UDP GSO frames are segmented.
package netstack
