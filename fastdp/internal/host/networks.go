package host

import (
	"context"
	"errors"
	"net/netip"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// Suspend takes a port down and keeps it down, or brings it up again.
func (h *Host) Suspend(port string, suspended bool) error {
	if err := h.checkOpen(); err != nil {
		return err
	}
	p := h.ports.lock(port)
	defer h.ports.unlock(p)

	link := p.link
	if !link.wanted {
		return nil
	}
	link.suspended = suspended
	h.ports.setLink(p, link)

	if exists, err := link.hasDevice(port); !exists {
		return err
	}
	_, err := device.Configure(device.Settings{Name: port, Down: suspended})
	if errors.Is(err, device.ErrNoDevice) { // the workload has exited
		return nil
	}
	return err
}

// JoinNetwork gives the host an interface in a named network.
func (h *Host) JoinNetwork(ctx context.Context, network netip.Prefix, addrs []netip.Prefix, exposed bool) (port, iface string, err error) {
	if !network.IsValid() {
		return "", "", errors.New("hostnet: JoinNetwork requires a subnet")
	}
	port, iface = netmac.HostNames(network)
	a := Attachment{
		Link:    device.Attachment{HostName: port, Interface: iface, Addresses: addrs},
		Network: network,
		Router:  true,
		Exposed: exposed,
	}
	err = h.connect(ctx, a, func(to device.Attachment) error {
		exists, err := device.Exists(port)
		if err == nil && !exists {
			_, err = device.Prepare(to)
		}
		if err == nil {
			_, err = device.Configure(device.Settings{Name: iface, MTU: to.MTU})
		}
		for _, addr := range addrs {
			if err == nil {
				_, err = device.AddAddress(iface, addr)
			}
		}
		if err != nil && !exists {
			err = errors.Join(err, device.RemovePair(port))
		}
		return err
	})
	return port, iface, err
}
