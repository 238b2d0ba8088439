package ipsec

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/fastdp/internal/netdev"
	"github.com/overweave/overweave/internal/kernel/prereq"
)

const probePort = 6784

// Probe tests whether the running kernel supports ESP with AES-GCM and can match policies on VXLAN
// ports. The test runs in a temporary network namespace, which requires CAP_SYS_ADMIN. The error
// wraps [errors.ErrUnsupported] if either feature is missing; any other error means that the test
// could not be completed. Call Probe once, and do not use kernel encryption if it fails.
func Probe() error {
	if err := netdev.InNewNamespace(probe); err != nil {
		return fmt.Errorf("ipsec: probe: %w", prereq.Explain(err, prereq.Encryption))
	}
	return nil
}

func probe() error {
	k, err := OpenKernel()
	if err != nil {
		return err
	}
	defer k.Close()
	here := netip.MustParseAddr("192.0.2.1")
	there := here.Next()
	sa := Association{Selector: tuple{here, there, probePort}.selector(Out), SPI: minSPI, ReqID: firstReqID}
	if err := k.AddAssociation(sa); err != nil {
		return fmt.Errorf("%w: %w", errors.ErrUnsupported, err)
	}
	h, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return err
	}
	defer h.Close()
	device, err := probeDevice(h, here, there)
	if err != nil {
		return fmt.Errorf("VXLAN device: %w", err)
	}
	if failed, err := probeSend(h, device); err != nil || failed > 0 {
		return errors.Join(err, fmt.Errorf("VXLAN without policies: %d packets failed", failed))
	}
	for _, p := range blocks(probePort) {
		if err := k.PutPolicy(p); err != nil && p.Src.Addr().Is4() {
			return err
		}
	}
	switch failed, err := probeSend(h, device); {
	case err != nil:
		return err
	case failed == 0:
		return fmt.Errorf("%w: this kernel's IPsec policies cannot match VXLAN ports", errors.ErrUnsupported)
	}
	return nil
}

// probeDevice creates a VXLAN device over a veth pair. The loopback device would not do, since policies do not apply to it.
func probeDevice(h *netlink.Handle, here, there netip.Addr) (index int, err error) {
	attrs := netlink.NewLinkAttrs()
	attrs.Name = "under"
	if err := h.LinkAdd(&netlink.Veth{LinkAttrs: attrs, PeerName: "far"}); err != nil {
		return 0, err
	}
	attrs.Name = "probe"
	if err := h.LinkAdd(&netlink.Vxlan{LinkAttrs: attrs, VxlanId: 1, Group: ip(there), Port: probePort}); err != nil {
		return 0, err
	}
	for _, name := range []string{"far", "under", "probe"} {
		l, err := h.LinkByName(name)
		if err != nil {
			return 0, err
		}
		if name == "under" {
			err = h.AddrAdd(l, &netlink.Addr{IPNet: ipNet(netip.PrefixFrom(here, 24))})
		}
		if err = errors.Join(err, h.LinkSetUp(l)); err != nil {
			return 0, err
		}
		index = l.Attrs().Index
	}
	return index, nil
}

// probeSend sends a frame by a device, and returns how many of the device's packets have failed so far.
func probeSend(h *netlink.Handle, device int) (failed uint64, err error) {
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	defer unix.Close(fd)
	frame := make([]byte, 60)
	frame[0], frame[6], frame[12], frame[13] = 2, 2, 0x88, 0xb5 // an EtherType for experiments
	if err := unix.Sendto(fd, frame, 0, &unix.SockaddrLinklayer{Ifindex: device, Halen: 6}); err != nil {
		return 0, err
	}
	l, err := h.LinkByIndex(device)
	if err != nil {
		return 0, err
	}
	s := l.Attrs().Statistics
	return s.TxErrors + s.TxDropped, nil
}
