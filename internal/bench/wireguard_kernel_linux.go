package main

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"fmt"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// kernelWireGuard routes the containers through a WireGuard device of the kernel on each host.
func kernelWireGuard(mtu int) func(context.Context, *pair) error {
	return func(_ context.Context, p *pair) error {
		configs, err := p.wireGuardConfigs()
		if err != nil {
			return err
		}

		p.mtu = mtu
		for i, c := range configs {
			if err := p.routedContainer(i); err != nil {
				return err
			}

			c.Allowed = routedNet(1 - i)
			if err := p.hosts[i].Do(func() error { return c.addKernelDevice(mtu) }); err != nil {
				return fmt.Errorf("WireGuard: %w", err)
			}
		}
		return nil
	}
}

// addKernelDevice creates and configures the device, and routes the allowed addresses through it.
func (c wireGuardConfig) addKernelDevice(mtu int) error {
	attrs := netlink.NewLinkAttrs()
	attrs.Name = wireGuardDevice
	attrs.MTU = mtu
	if err := netlink.LinkAdd(&netlink.Wireguard{LinkAttrs: attrs}); err != nil {
		return err
	}

	request, err := c.setDeviceRequest()
	if err != nil {
		return err
	}
	if _, err := request.Execute(unix.NETLINK_GENERIC, 0); err != nil {
		return err
	}

	return routeThrough(wireGuardDevice, c.Allowed)
}

// setDeviceRequest encodes the configuration as linux/wireguard.h describes. The addresses must be IPv4.
func (c wireGuardConfig) setDeviceRequest() (*nl.NetlinkRequest, error) {
	family, err := netlink.GenlFamilyGet(unix.WG_GENL_NAME)
	if err != nil {
		return nil, err
	}
	privateKey, err := hex.DecodeString(c.PrivateKey)
	if err != nil {
		return nil, err
	}
	peerKey, err := hex.DecodeString(c.PeerKey)
	if err != nil {
		return nil, err
	}

	endpoint := make([]byte, unix.SizeofSockaddrInet4)
	binary.NativeEndian.PutUint16(endpoint, unix.AF_INET)
	binary.BigEndian.PutUint16(endpoint[2:], c.Peer.Port())
	copy(endpoint[4:], c.Peer.Addr().AsSlice())

	// The elements of a list are nested attributes whose type is ignored.
	const element = unix.NLA_F_NESTED
	peers := nl.NewRtAttr(unix.WGDEVICE_A_PEERS|unix.NLA_F_NESTED, nil)
	peer := peers.AddRtAttr(element, nil)
	peer.AddRtAttr(unix.WGPEER_A_PUBLIC_KEY, peerKey)
	peer.AddRtAttr(unix.WGPEER_A_ENDPOINT, endpoint)

	allowed := peer.AddRtAttr(unix.WGPEER_A_ALLOWEDIPS|unix.NLA_F_NESTED, nil).AddRtAttr(element, nil)
	allowed.AddRtAttr(unix.WGALLOWEDIP_A_FAMILY, nl.Uint16Attr(unix.AF_INET))
	allowed.AddRtAttr(unix.WGALLOWEDIP_A_IPADDR, c.Allowed.Addr().AsSlice())
	allowed.AddRtAttr(unix.WGALLOWEDIP_A_CIDR_MASK, nl.Uint8Attr(uint8(c.Allowed.Bits())))

	request := nl.NewNetlinkRequest(int(family.ID), unix.NLM_F_ACK)
	request.AddData(&nl.Genlmsg{Command: unix.WG_CMD_SET_DEVICE, Version: unix.WG_GENL_VERSION})
	request.AddData(nl.NewRtAttr(unix.WGDEVICE_A_IFNAME, nl.ZeroTerminated(wireGuardDevice)))
	request.AddData(nl.NewRtAttr(unix.WGDEVICE_A_PRIVATE_KEY, privateKey))
	request.AddData(nl.NewRtAttr(unix.WGDEVICE_A_LISTEN_PORT, nl.Uint16Attr(c.Port)))
	request.AddData(peers)
	return request, nil
}
