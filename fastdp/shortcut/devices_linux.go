package shortcut

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/internal/kernel/nlmsg"
	"github.com/overweave/overweave/internal/kernel/tchook"
)

// In case a notification is missing, each check reads up to sweepBudget devices again that were last read
// more than sweepAge ago.
const (
	sweepBudget = 2
	sweepAge    = 30 * time.Second
)

// devices describes the bridge, and the devices that matter to the shortcut: the tunnels, the ports of
// active containers, and the devices on which a program captures. Other ports are never read.
type devices struct {
	bridge netDevice
	ports  map[int]netDevice // by index
	// guarded has the names of the ports that nftables guards. It may be nil if all ports are guardedInTC.
	guarded map[string]bool
}

// A netDevice is the state of a network device. The zero value describes a device that is gone.
type netDevice struct {
	name               string
	index, master, mtu int
	read               time.Time
	// forwards is true for a port in the forwarding state, and for a bridge that is up and ignores VLANs.
	forwards bool
	// container is true for a veth device whose other end is in another network namespace, and on
	// which nothing but the bridge acts on frames.
	container bool
	hooked    bool // another agent has a tcx program on the device
	// guard is the tc filter of a container's port, if it checks source addresses. checkedFirst is true if the
	// port has its checks in a tcx program instead.
	guard        []bpf.RawInstruction
	checkedFirst bool
	// These fields describe the administrator's tc settings on a VXLAN device.
	ingressFiltered bool
	egressErr       error // why sent frames must pass the device
}

// usable reports whether the programs may bypass the bridge for the frames of a port.
func (d devices) usable(index int) bool {
	p := d.ports[index]
	return d.bridge.forwards && p.master == d.bridge.index && p.forwards && !p.hooked
}

// isContainer reports whether a port leads to a container that may use the shortcut.
func (d devices) isContainer(index int) bool {
	return d.usable(index) && d.ports[index].container && d.ports[index].mtu == d.bridge.mtu
}

// readDevice reads a device by its index, or by its name if the index is 0. The request is raw because
// package netlink does not decode the bridge's settings for a port.
func (e *engine) readDevice(index int, name string) (netDevice, error) {
	request := nlmsg.Header(unix.SizeofIfInfomsg, unix.AF_UNSPEC, index)
	if index == 0 {
		request = append(request, nlmsg.Attr(unix.IFLA_IFNAME, []byte(name+"\x00"))...)
	}
	list, err := nlmsg.Request(e.rtnl, unix.RTM_GETLINK, 0, request)
	if err != nil {
		return netDevice{}, err
	}
	if len(list) != 1 || len(list[0].Data) < unix.SizeofIfInfomsg {
		return netDevice{}, unix.EBADMSG
	}
	const forwarding = "\x03" // BR_STATE_FORWARDING, which also means that the port is up
	m := list[0].Data
	attrs := nlmsg.After(unix.SizeofIfInfomsg, m)
	info := attrs.Get(unix.IFLA_LINKINFO)
	settings := info.Get(unix.IFLA_INFO_SLAVE_DATA)
	d := netDevice{
		name: attrs.Get(unix.IFLA_IFNAME).Text(), index: nlmsg.Index(m), master: attrs.Get(unix.IFLA_MASTER).Int(),
		mtu: attrs.Get(unix.IFLA_MTU).Int(), read: time.Now(), forwards: string(settings.Get(unix.IFLA_BRPORT_STATE)) == forwarding,
	}
	queued := attrs.Get(unix.IFLA_QDISC).Text() != "noqueue"
	ingress, egress := tchook.Ingress(d.index), tchook.Egress(d.index)
	switch info.Get(unix.IFLA_INFO_KIND).Text() {
	case "bridge":
		d.forwards = hasFlags(m, unix.IFF_UP) && info.Get(unix.IFLA_INFO_DATA).Get(unix.IFLA_BR_VLAN_FILTERING).Number() == 0
	case "veth":
		// The checks of package hostnet do not count, because the programs keep networks apart themselves, and
		// include the guards.
		d.container = attrs.Get(unix.IFLA_LINK_NETNSID) != nil && !queued &&
			string(settings.Get(unix.IFLA_BRPORT_ISOLATED)) == "\x00" &&
			!hasFilter(e.rtnl, ingress, tchook.Checks) && !hasFilter(e.rtnl, egress, tchook.Checks) &&
			(e.cfg.Skip == nil || !e.cfg.Skip(d.name))
		if d.container {
			d.guard, err = readGuard(e.rtnl, d.index)
		}
	case "tun":
		d.forwards = false // the shortcut never uses a guest's port, so poll need not query its hooks
	case "vxlan":
		d.ingressFiltered = hasFilter(e.rtnl, ingress, tchook.Tunnel)
		if queued || hasFilter(e.rtnl, egress, tchook.Tunnel) {
			d.egressErr = fmt.Errorf("%s has a queueing discipline or a tc filter", d.name)
		}
	}
	return d, err
}

// hasFlags reports whether the device in a link message has all of the flags.
func hasFlags(m []byte, flags uint32) bool {
	return len(m) >= unix.SizeofIfInfomsg && binary.NativeEndian.Uint32(m[8:])&flags == flags
}

// readPorts returns the wanted devices. It reads only the devices that are not in known.
func (e *engine) readPorts(wanted map[int]bool, known map[int]netDevice) (map[int]netDevice, error) {
	ports := make(map[int]netDevice, len(wanted))
	for index := range wanted {
		p, ok := known[index]
		if !ok && index > 0 {
			var err error
			if p, err = e.readDevice(index, ""); err != nil && !errors.Is(err, unix.ENODEV) {
				return nil, fmt.Errorf("read device %d: %w", index, err)
			}
			e.readPrograms(&p)
		}
		ports[index] = p
	}
	return ports, nil
}

// poll updates the state for which the kernel sends no notifications, and forgets a few old devices so that
// they are read again.
func (e *engine) poll(known map[int]netDevice) {
	budget := sweepBudget
	maps.DeleteFunc(known, func(_ int, p netDevice) bool {
		due := budget > 0 && p.index != 0 && time.Since(p.read) > sweepAge
		if due {
			budget--
		}
		return due
	})
	for index, p := range known {
		e.readPrograms(&p)
		known[index] = p
	}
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
func (d devices) receives(index int) bool { return d.usable(index) && !d.ports[index].ingressFiltered }

// readCaptures returns the indexes of the devices on which a packet socket captures.
func readCaptures() (indexes []int, err error) {
	table, err := os.ReadFile("/proc/thread-self/net/packet")
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	for line := range strings.Lines(string(table)) {
		const protocol, device, all = 3, 4, "0003" // columns, and ETH_P_ALL
		if f := strings.Fields(line); len(f) > device && f[protocol] == all {
			index, _ := strconv.Atoi(f[device])
			indexes = append(indexes, index)
		}
	}
	return indexes, nil
}

// checkCaptures returns an error if a packet socket captures on the bridge or on a container's
// port. The socket would miss the frames that take the shortcut.
func (d devices) checkCaptures(indexes []int) error {
	for _, index := range indexes {
		if index == d.bridge.index || d.isContainer(index) {
			return fmt.Errorf("a program is capturing on %s", d.ports[index].name)
		}
	}
	return nil
}
