// Package hostnettest provides a fake Linux machine for tests of programs that use package hostnet.
// It needs neither root nor Linux, works in a testing/synctest bubble, and never touches the real kernel.
//
// Let your program accept a function that opens a [hostnet.Wiring], and pass [Machine.Open] in its test:
//
//	machine := hostnettest.NewMachine(hostnettest.Config{})
//	machine.AddNetNS("web")
//
//	host, err := machine.Open(hostnet.Config{Peer: router.Local()})
//	mac, err := host.Attach(ctx, hostnet.Attachment{Port: "veth-web", NetNS: "web", Addresses: addrs})
//	routes := machine.Routes("web")
//
//	machine.FailOnce(hostnettest.OpAttach, syscall.ENOMEM)
//
// A [Machine] outlives its hosts, so you can test a restart by closing a host and opening another. As on
// Linux, only one host at a time can have a bridge, the next host adopts the devices, flows and ESP
// state, and Close removes all of those unless a container is attached or the host is exposed.
//
// # Frames
//
// [Machine.Listen] lets a test send and receive the Ethernet frames of a container, a virtual machine or
// the host. The frames pass the bridge, the host's port and its datapath in any [hostnet.Mode]. Open vSwitch is
// the fake of package odptest, and ESP is the fake of package ipsectest. A [Network] carries the kernel's
// tunnels between machines; use packages meshtest and sleevetest for the sockets of the daemons.
//
// # Not modelled
//
// The fake does not emulate nftables, tc or eBPF. It checks the settings of the guards, of named networks and of
// the firewall, but never drops or translates a frame because of them, and [hostnet.Status.Firewall] is
// empty. It refuses a datapath with a shortcut. Test those features on Linux.
//
// The machine has no IP stack. It sends no frames of its own, such as ARP or DHCP, and its routes carry no
// packets. It lists neither link-local addresses, nor VXLAN devices, nor the routes for
// [hostnet.Exposure.Underlay]. No other program damages its devices.
//
// # Conformance
//
// [TestWiring] is the suite that both the fake and [hostnet.Host] pass. It shows that the fake refuses
// the requests that Linux refuses, and that it leaves the same devices, addresses and routes.
package hostnettest
