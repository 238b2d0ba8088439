package device

import (
	"bytes"
	"errors"
	"fmt"
	"net"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// maxTAPMTU is the maximum MTU of a TAP device in bytes. Its limit includes the Ethernet header.
const maxTAPMTU = 65535 - 14

// PortMACPrefix is the prefix of the MAC addresses of ports. It is high because a bridge without an explicit address uses the lowest
// address of its ports, which must remain that of the host's network card.
var PortMACPrefix = net.HardwareAddr{0xfe, 0xff, 0xff}

func describe(l netlink.Link) Link {
	a := l.Attrs()
	link := Link{
		Name: a.Name, Kind: l.Type(), Alias: a.Alias, MAC: a.HardwareAddr, MTU: a.MTU, Up: a.Flags&net.FlagUp != 0,
		Index: a.Index, Master: a.MasterIndex,
	}
	if link.Kind == "veth" {
		link.Peer, link.PeerNetNS = a.ParentIndex, a.NetNsID
	}
	return link
}

// handleOf returns the representation of the device in package netlink.
func handleOf(l Link) netlink.Link {
	return &netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: l.Name, Index: l.Index}}
}

// repair is a difference between the state of a device and its settings, with a function that resolves it.
type repair struct {
	text  string
	apply func() error
}

// repairs returns the differences between a device and its settings. master is the index of the bridge in the settings.
func (s Settings) repairs(l Link, master int) (list []repair) {
	link := handleOf(l)
	add := func(text string, apply func() error) { list = append(list, repair{text, apply}) }
	if s.Guest == nil {
		s.Guest = l.Guest()
	}
	if alias := guestAlias(s.Owner, s.Name, s.Guest); alias != "" && l.Alias != alias {
		add("alias", func() error { return netlink.LinkSetAlias(link, alias) })
	}
	joins, mac := s.Bridge != "" && l.Master != master, s.MAC
	if joins && mac == nil && bytes.Compare(l.MAC, PortMACPrefix) < 0 {
		mac = append(bytes.Clone(PortMACPrefix), l.MAC[3:]...)
	}
	if mac != nil && !bytes.Equal(l.MAC, mac) {
		add(fmt.Sprintf("MAC address %s", mac), func() error { return netlink.LinkSetHardwareAddr(link, mac) })
	}
	mtu := s.MTU
	if l.Kind == "tuntap" {
		mtu = min(mtu, maxTAPMTU)
	}
	if mtu != 0 && l.MTU != mtu {
		add(fmt.Sprintf("MTU %d", mtu), func() error { return netlink.LinkSetMTU(link, mtu) })
	}
	if s.Free && l.Master != 0 {
		add("no port", func() error { return netlink.LinkSetNoMaster(link) })
	}
	if joins {
		add("port of "+s.Bridge, func() error {
			err := netlink.LinkSetMasterByIndex(link, master)
			switch {
			case errors.Is(err, unix.EINVAL):
				if now, _ := linkByName(s.Bridge); now == nil || now.Attrs().Index != master { // removed after it was found
					return ErrNoDevice
				}
			case errors.Is(err, unix.EXFULL):
				return fmt.Errorf("%w (%w)", ErrBridgeFull, err)
			case err == nil && s.Hairpin:
				return netlink.LinkSetHairpin(link, true)
			case err == nil && s.Uplink:
				return setMulticastRouter(l.Index)
			}
			return err
		})
	}
	if l.Up && s.Down {
		add("down", func() error { return netlink.LinkSetDown(link) })
	}
	if !l.Up && !s.Down {
		add("up", func() error { return netlink.LinkSetUp(link) })
	}
	return list
}

// Fits reports whether the device has the settings, except for sysctls. master is the index of the bridge in the settings.
func (s Settings) Fits(l Link, master int) bool { return len(s.repairs(l, master)) == 0 }

// Configure applies the settings to a device and sets it up, unless s.Down is set. The error wraps
// [ErrNoDevice] if the device or the bridge does not exist.
func Configure(s Settings) (Changes, error) {
	link, err := linkByName(s.Name)
	if err == nil && s.Index != 0 && link.Attrs().Index != s.Index {
		err = ErrNoDevice
	}
	if err != nil {
		return nil, failed(err, "device %s", s.Name)
	}
	master := 0
	if s.Bridge != "" {
		bridge, err := linkOfType(s.Bridge, "bridge")
		if err != nil {
			return nil, failed(err, "bridge %s", s.Bridge)
		}
		master = bridge.Attrs().Index
	}
	return s.configure(describe(link), master)
}

func (s Settings) configure(l Link, master int) (done Changes, err error) {
	if s.Uplink && s.Bridge != "" {
		done = stayOut(s.Name) // its address would be useless, and all hosts would get the probes for it
	}
	done = append(done, ignoreRouterAdvertisements(s.Name)...)
	for _, r := range s.repairs(l, master) {
		if err := r.apply(); err != nil {
			return done, failed(err, "setting up %s: %s", s.Name, r.text)
		}
		done = append(done, r.text)
	}
	return done, nil
}

// setMulticastRouter makes a bridge port a permanent multicast router port. A bridge that has seen an
// MLD query, for example from a container, sends neighbour solicitations only to group
// members and router ports. Without this setting, IPv6 addresses on other hosts could not be resolved.
func setMulticastRouter(index int) error {
	const permanent = 2 // MDB_RTR_TYPE_PERM
	port := nl.NewIfInfomsg(unix.AF_BRIDGE)
	port.Index = int32(index)
	settings := nl.NewRtAttr(unix.IFLA_PROTINFO|unix.NLA_F_NESTED, nil)
	settings.AddRtAttr(unix.IFLA_BRPORT_MULTICAST_ROUTER, nl.Uint8Attr(permanent))
	request := nl.NewNetlinkRequest(unix.RTM_SETLINK, unix.NLM_F_ACK)
	request.AddData(port)
	request.AddData(settings)
	_, err := request.Execute(unix.NETLINK_ROUTE, 0)
	return err
}

// Rename renames a device. With kernels before 6.2, the device is down for a moment.
func Rename(from, to string) error {
	link, err := linkByName(from)
	if err == nil {
		err = netlink.LinkSetName(link, to)
	}
	if errors.Is(err, unix.EBUSY) { // kernels before 6.2 cannot rename a device that is up
		err = errors.Join(netlink.LinkSetDown(link), netlink.LinkSetName(link, to), netlink.LinkSetUp(link))
	}
	return failed(err, "renaming %s to %s", from, to)
}
