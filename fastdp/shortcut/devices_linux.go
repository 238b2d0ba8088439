package shortcut

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/internal/host/backstop"
	"github.com/overweave/overweave/internal/host/nlmsg"
)

// devices describes the bridge and the ports on which it forwards frames.
type devices struct {
	name       string
	index, mtu int
	all        map[int]port
	ports      map[int]port // all without the ports that have the eBPF programs of other agents
	// filtered says for each device with a clsact qdisc whether another program has a tc filter there.
	filtered map[int]bool
}

type port struct {
	name string
	// container is true for a veth device whose other end is in another network namespace, and on
	// which nothing but the bridge acts on frames.
	container bool
	// These fields describe the administrator's tc settings on a VXLAN device.
	ingressFiltered bool
	egressErr       error // why sent frames must pass the device
}

// readDevices reads the state of a bridge. filtered holds the entries of devices.filtered that are still valid.
func readDevices(bridge string, filtered map[int]bool) (devices, error) {
	master, err := netlink.LinkByName(bridge)
	if err != nil {
		return devices{}, err
	}
	d := devices{name: bridge, index: master.Attrs().Index, mtu: master.Attrs().MTU, all: map[int]port{}, filtered: map[int]bool{}}
	qdiscs, err := netlink.QdiscList(nil)
	if err != nil {
		return d, err
	}
	shaped, queued := map[int]bool{}, map[int]bool{}
	for _, q := range qdiscs {
		switch a := q.Attrs(); q.Type() {
		case "noqueue":
		case "clsact":
			// The backstop of package hostnet does not count, because the programs keep networks apart themselves.
			foreign, known := filtered[a.LinkIndex]
			d.filtered[a.LinkIndex] = foreign || !known && backstop.SharesHooks(a.LinkIndex)
		default:
			shaped[a.LinkIndex] = true
			queued[a.LinkIndex] = queued[a.LinkIndex] || a.Parent == netlink.HANDLE_ROOT
		}
	}
	// Package netlink does not decode the bridge's settings for a port, so this is a raw request.
	request := nl.NewNetlinkRequest(unix.RTM_GETLINK, unix.NLM_F_DUMP)
	request.AddData(nl.NewIfInfomsg(unix.AF_UNSPEC))
	request.AddData(nl.NewRtAttr(unix.IFLA_MASTER, nl.Uint32Attr(uint32(d.index))))
	list, err := request.Execute(unix.NETLINK_ROUTE, unix.RTM_NEWLINK)
	if err != nil {
		return d, err
	}
	for _, m := range list {
		const forwarding = "\x03" // BR_STATE_FORWARDING, which also means that the port is up
		index, attrs := nlmsg.Index(m), nlmsg.After(unix.SizeofIfInfomsg, m)
		info := attrs.Get(unix.IFLA_LINKINFO)
		settings := info.Get(unix.IFLA_INFO_SLAVE_DATA)
		if string(settings.Get(unix.IFLA_BRPORT_STATE)) != forwarding {
			continue
		}
		p := port{
			name: attrs.Get(unix.IFLA_IFNAME).Text(),
			container: info.Get(unix.IFLA_INFO_KIND).Text() == "veth" && attrs.Get(unix.IFLA_LINK_NETNSID) != nil &&
				!shaped[index] && !d.filtered[index] && string(settings.Get(unix.IFLA_BRPORT_ISOLATED)) == "\x00" &&
				attrs.Get(unix.IFLA_MTU).Int() == d.mtu,
		}
		if info.Get(unix.IFLA_INFO_KIND).Text() == "vxlan" {
			p.ingressFiltered = hasForeignFilter(index, netlink.HANDLE_MIN_INGRESS)
			if queued[index] || hasForeignFilter(index, netlink.HANDLE_MIN_EGRESS) {
				p.egressErr = fmt.Errorf("%s has a queueing discipline or a tc filter", p.name)
			}
		}
		d.all[index] = p
	}
	if b, ok := master.(*netlink.Bridge); !ok || b.VlanFiltering != nil && *b.VlanFiltering || master.Attrs().RawFlags&unix.IFF_UP == 0 {
		clear(d.all)
	}
	return d, nil
}

// checkReceivers returns an error if received frames must pass the VXLAN devices.
func (d devices) checkReceivers(state fastdp.BridgeState) error {
	for _, index := range state.Receivers {
		if !d.receives(index) {
			return errors.New("a VXLAN device is down, or has another agent's tc filter or tcx program")
		}
	}
	return nil
}

// receives reports whether frames may bypass the ingress hook of a VXLAN device.
func (d devices) receives(index int) bool {
	p, ok := d.ports[index]
	return ok && !p.ingressFiltered
}

// checkCaptures returns an error if a packet socket captures on the bridge or on a container's
// port. The socket would miss the frames that take the shortcut.
func (d devices) checkCaptures() error {
	table, err := os.ReadFile("/proc/thread-self/net/packet")
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	for line := range strings.Lines(string(table)) {
		const protocol, device, all = 3, 4, "0003" // columns, and ETH_P_ALL
		if f := strings.Fields(line); len(f) > device && f[protocol] == all {
			switch index, _ := strconv.Atoi(f[device]); {
			case index == d.index:
				return fmt.Errorf("a program is capturing on %s", d.name)
			case d.ports[index].container:
				return fmt.Errorf("a program is capturing on %s", d.ports[index].name)
			}
		}
	}
	return nil
}
