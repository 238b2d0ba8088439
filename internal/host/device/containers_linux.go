package device

import (
	"errors"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/host/namespace"
)

// namespacePatterns match the paths of network namespaces: those with names, those of Docker, and those of processes.
var namespacePatterns = []string{"/run/netns/*", "/var/run/netns/*", "/run/docker/netns/*", "/proc/[0-9]*/ns/net"}

// Containers lists the interfaces in other network namespaces that are connected to a bridge or datapath, including those
// connected by other programs. The list is empty if the bridge does not exist. It omits namespaces that are removed meanwhile.
func Containers(bridge string) (list []Container, err error) {
	master, err := linkByName(bridge)
	if errors.Is(err, ErrNoDevice) {
		return nil, nil
	}
	if err != nil {
		return nil, failed(err, "bridge %s", bridge)
	}
	links, err := complete(netlink.LinkList)
	if err != nil {
		return nil, failed(err, "listing network devices")
	}
	ports := map[int]map[int]string{} // names, by the namespace of the other end and the index there
	for _, l := range links {
		a := l.Attrs()
		if l.Type() != "veth" || a.MasterIndex != master.Attrs().Index || a.NetNsID < 0 { // the other end is in this namespace
			continue
		}
		if ports[a.NetNsID] == nil {
			ports[a.NetNsID] = map[int]string{}
		}
		ports[a.NetNsID][a.ParentIndex] = a.Name
	}
	if len(ports) == 0 {
		return nil, nil
	}
	for _, found := range namespaces() {
		ns, err := namespace.OpenContainer(found.NetNS)
		if err != nil {
			continue
		}
		if id, err := netlink.GetNetNsIdByFd(ns.Fd()); err == nil && ports[id] != nil {
			list = append(list, containersIn(ns, found, ports[id])...)
		}
		_ = ns.Close()
	}
	return list, nil
}

// namespaces returns all network namespaces, each with one path and a process in it.
func namespaces() (list []Container) {
	seen := map[uint64]int{} // indexes in the list, by inode
	for _, pattern := range namespacePatterns {
		paths, _ := filepath.Glob(pattern) // the patterns are valid
		for _, path := range paths {
			var st unix.Stat_t
			if unix.Stat(path, &st) != nil {
				continue
			}
			i, known := seen[st.Ino]
			if !known {
				i = len(list)
				seen[st.Ino], list = i, append(list, Container{NetNS: path})
			}
			if process, ok := strings.CutPrefix(path, "/proc/"); ok && list[i].PID == 0 {
				list[i].PID, _ = strconv.Atoi(process[:strings.IndexByte(process, '/')])
			}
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
