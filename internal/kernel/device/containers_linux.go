package device

import (
	"errors"
	"slices"

	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/kernel/namespace"
)

// Containers lists the interfaces in other network namespaces that are connected to a bridge or datapath, including those
// connected by other programs. The list is empty if the bridge does not exist. It omits namespaces that are removed meanwhile.
func Containers(bridge string) ([]Container, error) {
	links, err := Links()
	if err != nil {
		return nil, err
	}
	master := slices.IndexFunc(links, func(l Link) bool { return l.Name == bridge })
	if master < 0 {
		return nil, nil
	}
	index := links[master].Index
	return ContainersBehind(slices.DeleteFunc(links, func(l Link) bool { return l.Master != index })), nil
}

// ContainersIn is like [Containers] for one network namespace. It looks at no other namespace and no other port, and
// does not set Container.PID.
func ContainersIn(netns, bridge string) ([]Container, error) {
	master, err := Lookup(bridge)
	if errors.Is(err, ErrNoDevice) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	names, err := Ports(netns)
	if err != nil {
		return nil, err
	}
	ns, err := namespace.OpenContainer(netns)
	if err != nil {
		return nil, err
	}
	defer ns.Close()

	ports := map[int]string{}
	for _, name := range names {
		// A port that cannot be read has been removed meanwhile.
		if l, err := Lookup(name); err == nil && l.Master == master.Index && l.PeerNetNS == ns.ID() {
			ports[l.Peer] = name
		}
	}
	return containersIn(ns, Container{NetNS: netns}, ports), nil
}

// ContainersBehind is like [Containers] for the given ports of the host. If any of them leads to another namespace,
// it has to look at every process of the host.
func ContainersBehind(links []Link) (list []Container) {
	ports := map[int]map[int]string{} // names, by the namespace of the other end and the index there
	for _, l := range links {
		if l.Kind != "veth" || l.PeerNetNS < 0 {
			continue
		}
		if ports[l.PeerNetNS] == nil {
			ports[l.PeerNetNS] = map[int]string{}
		}
		ports[l.PeerNetNS][l.Peer] = l.Name
	}
	if len(ports) == 0 {
		return nil
	}
	for _, found := range namespaces() {
		ns, err := namespace.OpenContainer(found.NetNS)
		if err != nil {
			continue
		}
		if wanted := ports[ns.ID()]; wanted != nil {
			list = append(list, containersIn(ns, found, wanted)...)
		}
		_ = ns.Close()
	}
	return list
}

// namespaces returns all network namespaces, each with one path and a process in it.
func namespaces() (list []Container) {
	seen := map[uint64]int{} // indexes in the list, by inode
	for path, pid := range namespace.Paths() {
		inode := namespace.Inode(path)
		if inode == 0 {
			continue
		}
		i, known := seen[inode]
		if !known {
			i = len(list)
			seen[inode], list = i, append(list, Container{NetNS: path})
		}
		if list[i].PID == 0 {
			list[i].PID = pid
		}
	}
	return list
}

// containersIn returns the interfaces of a namespace that are connected to the given ports. The keys are the indexes of the
// interfaces.
func containersIn(n *namespace.Handle, found Container, ports map[int]string) (list []Container) {
	_ = n.Do(func() error {
		containerEnds, err := complete(netlink.LinkList)
		for _, containerEnd := range containerEnds {
			c, a := found, containerEnd.Attrs()
			port, connected := ports[a.Index]
			if !connected {
				continue
			}
			c.Interface, c.Port, c.MAC, c.MTU = a.Name, port, a.HardwareAddr.String(), a.MTU
			if c.Addresses, err = addresses(containerEnd); err != nil {
				return err
			}
			if c.Addresses6, err = addresses6(containerEnd); err != nil {
				return err
			}
			list = append(list, c)
		}
		return err
	})
	return list
}
