// Package hostnet connects network namespaces on a Linux host to an overlay network.
//
// A [Host] owns a bridge, the port through which a [vswitch.Switch] exchanges frames with that
// bridge, and one veth pair for each container. If the kernel has Open vSwitch or VXLAN, the Host
// also prepares a datapath, so that package fastdp can forward frames without copying them to user space.
//
//	host, err := hostnet.Open(hostnet.Config{Peer: router.Local()})
//	defer host.Close()
//	_, err = dataplane.Attach(dataplane.Config{Router: router, Host: host, Carriers: carriers})
//	go router.Run(ctx) // runs the host too
//
//	port := hostnet.PortName(hostnet.DefaultBridge, "web")
//	mac, err := host.Attach(ctx, hostnet.Attachment{Port: port, NetNS: "/run/netns/web", Addresses: addrs})
//	err = host.Detach(ctx, port)
//
// The program in examples/containers is a complete daemon on package node, which adds the mesh, address
// allocation and the kernel datapath to a Host. Package hostnettest has a fake for tests that run without root.
//
// # Virtual machines
//
// With [Attachment.TAP], Attach creates a TAP device that a hypervisor opens by name. Named networks
// and the guards apply to the guest as they do to a container. With [Attachment.DHCP], the guest gets
// its address, MTU and gateway from the Host. If the hypervisor creates the device, set [Attachment.Existing].
//
//	mac, err := host.Attach(ctx, hostnet.Attachment{Port: "tap-vm1", TAP: true, Addresses: addrs})
//	mtu := host.Status().MTU
//
// # Restarts
//
// The devices outlive the process, so containers keep their interfaces while your program restarts.
// The next [Open] recognizes the devices by their aliases and adopts them, and [Host.Ports] tells you
// which containers are still there. A Host also adopts the devices of Weave Net 2.8, whose names it
// uses.
//
// # Repair
//
// While [Host.Run] runs, the Host restores any of its devices, addresses and firewall rules that
// another program deletes or changes, and reconnects the containers' ports. It reacts to netlink
// notifications within about 50 ms and verifies its own state and the next 128 ports every 10 seconds.
// It does not change anything inside a container after [Host.Attach] has returned, and it does not
// recreate a veth pair that was deleted. Use [Host.Maintain] to add repairs of your own, and
// [Host.ObserveDevices] to learn that a container has exited.
//
// # Requirements
//
// The process needs CAP_NET_ADMIN, CAP_NET_RAW and CAP_SYS_ADMIN, but no external programs. The host
// is the network namespace of the process. On systems other than Linux
// the package compiles, and Open returns an error that wraps [errors.ErrUnsupported].
//
// Before Linux 5.11, the eBPF programs of access rules and tunnels count against RLIMIT_MEMLOCK. The package does not
// change the limits of the process, so lift that limit yourself, for example with LimitMEMLOCK=infinity in a systemd unit.
package hostnet
