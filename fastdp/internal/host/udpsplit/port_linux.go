package udpsplit

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/mdlayher/netlink"
	"github.com/mdlayher/netlink/nlenc"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/ethtool"
	"github.com/overweave/overweave/internal/kernel/nlmsg"
	"github.com/overweave/overweave/internal/kernel/nlwatch"
)

// linuxBridge is the name of a bridge.
type linuxBridge string

// watch subscribes to the changes of devices, which include their offloads, and of FDB entries.
func (linuxBridge) watch() (wait func(context.Context), err error) {
	w, err := nlwatch.Open(nlwatch.Config{Protocol: unix.NETLINK_ROUTE, Groups: []uint32{unix.RTNLGRP_LINK, unix.RTNLGRP_NEIGH}})
	if err != nil {
		return nil, err
	}

	return func(ctx context.Context) {
		defer w.Close()
		for {
			batch, err := w.Receive(ctx)
			if err != nil || batch.Lost || slices.ContainsFunc(batch.Messages, mayRedirect) {
				return
			}
		}
	}, nil
}

// mayRedirect is false for the notifications about ARP and IPv6 neighbours.
func mayRedirect(m nlwatch.Message) bool {
	isLink := m.Type == unix.RTM_NEWLINK || m.Type == unix.RTM_DELLINK
	return isLink || (len(m.Data) > 0 && m.Data[0] == unix.AF_BRIDGE)
}

// prepare reports whether the bridge sends the frames for an address to a port that splits UDP GSO
// frames. If that port leads to one of the bridge's containers, prepare makes it split them.
func (b linuxBridge) prepare(mac MAC) (splits bool, err error) {
	port, err := portOf(string(b), mac)
	if err != nil {
		return false, err
	}

	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return false, err
	}
	defer unix.Close(fd)

	// A hypervisor sets the offloads of its TAP device, and other programs may rely on their own ports' offloads.
	owner, _ := port.Made()
	if owner == string(b) && port.Kind == "veth" {
		if err := ethtool.Disable(fd, port.Name, ethtool.UDPSegmentation); err != nil {
			return false, fmt.Errorf("turn %s of %s off: %w", ethtool.UDPSegmentation, port.Name, err)
		}
	}

	passesOn, err := ethtool.Active(fd, port.Name, ethtool.UDPSegmentation)
	if err != nil {
		return false, fmt.Errorf("read %s of %s: %w", ethtool.UDPSegmentation, port.Name, err)
	}
	return !passesOn, nil
}

// portOf looks an address up in a bridge's FDB. It fails if the bridge floods the address's frames, or
// passes them to the host.
func portOf(bridge string, mac MAC) (device.Link, error) {
	master, err := device.Lookup(bridge)
	if err != nil {
		return device.Link{}, err
	}

	conn, err := netlink.Dial(unix.NETLINK_ROUTE, nil)
	if err != nil {
		return device.Link{}, err
	}
	defer conn.Close()

	entries, err := nlmsg.Request(conn, unix.RTM_GETNEIGH, 0,
		nlmsg.Header(unix.SizeofNdMsg, unix.AF_BRIDGE, 0),
		nlmsg.Attr(unix.NDA_MASTER, nlenc.Int32Bytes(int32(master.Index))),
		nlmsg.Attr(unix.NDA_LLADDR, mac[:]))
	if err != nil {
		return device.Link{}, fmt.Errorf("look up the FDB entry: %w", err)
	}
	if len(entries) != 1 || len(entries[0].Data) < unix.SizeofNdMsg {
		return device.Link{}, errors.New("look up the FDB entry: malformed response")
	}

	// An expired entry stays in the FDB for a while, but the bridge no longer uses it.
	const stateAt = 8 // in struct ndmsg
	entry := entries[0].Data
	if binary.NativeEndian.Uint16(entry[stateAt:])&(unix.NUD_PERMANENT|unix.NUD_STALE) != 0 {
		return device.Link{}, errors.New("the address belongs to the host, or its FDB entry has expired")
	}

	return device.LookupIndex(nlmsg.Index(entry))
}
