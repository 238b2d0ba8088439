package device

import (
	"bytes"
	"errors"
	"math"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/packet/netmac"
)

// sharedFlags tell a shared address from the addresses of other programs.
const sharedFlags = unix.IFA_F_DEPRECATED | unix.IFA_F_NODAD | unix.IFA_F_NOPREFIXROUTE

// SetSharedAddresses is like [SetLocalRoutes] for IPv6, where the kernel answers solicitations only
// for the addresses of a device. devices maps each address to the bridge, or to an interface of the
// host in one of the bridge's named networks. It skips a missing device.
//
// The addresses are deprecated, so the kernel does not choose them as source addresses. They expire
// after 68 years, so [Addresses6] omits them.
func SetSharedAddresses(bridge string, devices map[netip.Addr]string) (done Changes, err error) {
	existing, err := complete(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, netlink.FAMILY_V6) })
	if err != nil {
		return nil, failed(err, "listing IPv6 addresses")
	}

	var errs []error
	present := map[netip.Addr]bool{}
	for _, a := range existing {
		prefix := prefixOf(a.IPNet)
		if a.Flags != sharedFlags || !prefix.IsSingleIP() {
			continue
		}
		link, err := netlink.LinkByIndex(a.LinkIndex)
		if err != nil || !leadsTo(bridge, link.Attrs().Name) { // the device may have just been removed
			continue
		}

		if devices[prefix.Addr()] == link.Attrs().Name {
			present[prefix.Addr()] = true
			continue
		}
		errs = append(errs, failed(netlink.AddrDel(link, &a), "removing %s", prefix.Addr()))
	}

	for addr, device := range devices {
		if present[addr] {
			continue
		}

		switch err := addSharedAddress(device, addr); {
		case err == nil:
			done = append(done, "address "+addr.String())
		case !errors.Is(err, ErrNoDevice):
			errs = append(errs, failed(err, "adding %s to %s", addr, device))
		}
	}
	return done, errors.Join(errs...)
}

func addSharedAddress(device string, addr netip.Addr) error {
	link, err := linkByName(device)
	if err != nil {
		return err
	}
	return netlink.AddrReplace(link, &netlink.Addr{
		IPNet:    ipNet(netip.PrefixFrom(addr, addr.BitLen())),
		Flags:    sharedFlags,
		ValidLft: math.MaxInt32,
	})
}

// leadsTo reports whether a device is a bridge, or the host's interface in one of its named networks.
func leadsTo(bridge, device string) bool {
	network, named := strings.CutPrefix(device, netmac.HostPrefix)
	if !named {
		return device == bridge
	}

	master, errMaster := Lookup(bridge)
	port, errPort := Lookup(netmac.HostPortPrefix + network)
	return errMaster == nil && errPort == nil && port.Master == master.Index
}

// SetGatewayMACs gives a bridge permanent FDB entries for results of [netmac.Gateway], so that it
// neither learns those addresses nor floods frames for them. It removes the entries of earlier calls.
func SetGatewayMACs(bridge string, macs []net.HardwareAddr) (done Changes, err error) {
	link, err := linkByName(bridge)
	if errors.Is(err, ErrNoDevice) && len(macs) == 0 {
		return nil, nil
	}
	if err != nil {
		return nil, failed(err, "device %s", bridge)
	}
	if link.Type() != "bridge" { // a datapath of Open vSwitch has no FDB
		return nil, nil
	}

	index := link.Attrs().Index
	existing, err := listOwnFDB(index)
	if err != nil {
		return nil, failed(err, "listing the FDB of %s", bridge)
	}

	entry := func(mac net.HardwareAddr) *netlink.Neigh {
		return &netlink.Neigh{
			LinkIndex:    index,
			Family:       unix.AF_BRIDGE,
			State:        unix.NUD_PERMANENT,
			Flags:        unix.NTF_SELF,
			HardwareAddr: mac,
		}
	}

	var errs []error
	for _, mac := range existing {
		ours := netmac.Addr(mac).IsValid() && !bytes.Equal(mac, link.Attrs().HardwareAddr)
		if ours && !containsMAC(macs, mac) {
			errs = append(errs, failed(netlink.NeighDel(entry(mac)), "removing the FDB entry %s", mac))
		}
	}

	for _, mac := range macs {
		if containsMAC(existing, mac) {
			continue
		}
		if err := netlink.NeighSet(entry(mac)); err != nil {
			errs = append(errs, failed(err, "adding the FDB entry %s", mac))
			continue
		}
		done = append(done, "FDB entry "+mac.String())
	}
	return done, errors.Join(errs...)
}

// listOwnFDB returns the addresses that a bridge passes to the host. netlink.NeighList would make
// the kernel walk the whole FDB once for each port.
func listOwnFDB(index int) (macs []net.HardwareAddr, err error) {
	header := nl.NewIfInfomsg(unix.AF_BRIDGE)
	header.Index = int32(index)

	messages, err := complete(func() ([][]byte, error) {
		request := nl.NewNetlinkRequest(unix.RTM_GETNEIGH, unix.NLM_F_DUMP)
		request.AddData(header)
		return request.Execute(unix.NETLINK_ROUTE, unix.RTM_NEWNEIGH)
	})
	for _, m := range messages {
		entry, err := netlink.NeighDeserialize(m)
		if err == nil && entry.MasterIndex == index && entry.Vlan == 0 { // the kernel copies it to each VLAN
			macs = append(macs, entry.HardwareAddr)
		}
	}
	return macs, err
}

func containsMAC(list []net.HardwareAddr, mac net.HardwareAddr) bool {
	return slices.ContainsFunc(list, func(other net.HardwareAddr) bool { return bytes.Equal(other, mac) })
}
