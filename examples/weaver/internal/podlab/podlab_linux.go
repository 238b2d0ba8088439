package podlab

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/lab"
)

// Bridge is the name of the bridge on a node.
const Bridge = "weave"

// Node is a host with a bridge.
type Node struct {
	*lab.Host
	pods int
}

// Pod is a pod on a node.
type Pod struct {
	*lab.Namespace
	Port  string // interface on the node
	MAC   []byte
	Addrs []netip.Addr
}

// New adds a node to a lab. addrs are assigned to the node's bridge, and may be empty.
func New(l *lab.Lab, name string, addrs ...netip.Prefix) (*Node, error) {
	h, err := l.Host(name)
	if err != nil {
		return nil, err
	}
	return &Node{Host: h}, h.Do(func() error {
		// An empty table of neighbours is small, and many pods talk at once.
		_ = os.WriteFile("/proc/sys/net/ipv4/neigh/default/gc_thresh3", []byte("8192"), 0)
		bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: Bridge}}
		if err := netlink.LinkAdd(bridge); err != nil {
			return err
		}
		return setUp(bridge, addrs)
	})
}

// Pod adds a pod with the interface eth0.
func (n *Node) Pod(name string, addrs ...netip.Prefix) (*Pod, error) {
	ns, err := n.Container(name)
	if err != nil {
		return nil, err
	}
	n.pods++
	p := &Pod{Namespace: ns, Port: fmt.Sprintf("pod%d", n.pods)}
	for _, a := range addrs {
		p.Addrs = append(p.Addrs, a.Addr())
	}
	node, err := os.Open(n.Path())
	if err != nil {
		return nil, err
	}
	defer node.Close()
	err = ns.Do(func() error {
		// The index of the port must differ from that of eth0, or the kernel delays the carrier.
		inside := netlink.LinkAttrs{Name: "eth0", Index: 1000 + n.pods}
		if err := netlink.LinkAdd(&netlink.Veth{LinkAttrs: inside, PeerName: p.Port, PeerNamespace: netlink.NsFd(node.Fd())}); err != nil {
			return err
		}
		link, err := netlink.LinkByName("eth0")
		if err != nil {
			return err
		}
		p.MAC = link.Attrs().HardwareAddr
		return setUp(link, addrs)
	})
	if err != nil {
		return nil, err
	}
	return p, n.Do(func() error { return plug(p.Port) })
}

// plug connects a port to the bridge, and waits until the port is operational. The kernel enables
// the port asynchronously, and drops frames until then.
func plug(name string) error {
	port, errPort := netlink.LinkByName(name)
	bridge, errBridge := netlink.LinkByName(Bridge)
	if err := errors.Join(errPort, errBridge); err != nil {
		return err
	}
	if err := errors.Join(netlink.LinkSetMaster(port, bridge), netlink.LinkSetUp(port)); err != nil {
		return err
	}
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(time.Millisecond) {
		if link, err := netlink.LinkByName(name); err != nil || link.Attrs().OperState == netlink.OperUp {
			return err
		}
	}
	return fmt.Errorf("port %s did not come up", name)
}

// setUp adds the addresses without a search for duplicates, which takes seconds, and enables the interface.
func setUp(link netlink.Link, addrs []netip.Prefix) error {
	for _, a := range addrs {
		addr, err := netlink.ParseAddr(a.String())
		if err != nil {
			return err
		}
		addr.Flags = unix.IFA_F_NODAD
		if err := netlink.AddrAdd(link, addr); err != nil {
			return err
		}
	}
	return netlink.LinkSetUp(link)
}
