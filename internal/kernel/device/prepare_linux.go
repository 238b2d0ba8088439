package device

import (
	"errors"
	"net"

	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/kernel/namespace"
)

// Prepare creates the veth pair of an attachment for a container runtime that moves a.Interface into the container, and configures
// it there. Until then both ends are on this host. It ignores the fields for settings in the container. If the ends exist, it
// fails.
func Prepare(a Attachment) (net.HardwareAddr, error) {
	if err := CheckNames(a.HostName, a.Interface); err != nil {
		return nil, err
	}
	bridge, err := a.master()
	if err != nil {
		return nil, err
	}
	here, err := namespace.Current()
	if err != nil {
		return nil, err
	}
	defer here.Close()
	at := attacher{Attachment: a, bridge: bridge, ns: here}
	if err = at.create(); err == nil {
		err = at.join()
	}
	if err != nil {
		return nil, errors.Join(err, at.undo.run())
	}
	containerEnd, err := linkByName(a.Interface)
	if err != nil {
		return nil, errors.Join(err, at.undo.run())
	}
	return containerEnd.Attrs().HardwareAddr, nil
}

// Announce completes an interface that a container runtime has configured: neighbours learn its MAC address, and it detects
// changed addresses of neighbours soon. port is the name of the host's end.
func Announce(netns, port string) error {
	return failed(atContainerEnd(netns, port, func(containerEnd netlink.Link) error {
		name := containerEnd.Attrs().Name
		hastenNeighbours(name)
		addrs, err := Addresses(name)
		addrs6, _ := addresses6(containerEnd) // without an announcement, neighbours learn them later
		if len(addrs6) > 0 {
			hasten("ipv6/neigh", name)
		}
		for _, addr := range append(addrs, addrs6...) {
			err = errors.Join(err, announce(containerEnd, addr.Addr()))
		}
		return err
	}), "announcing the container behind %s", port)
}
