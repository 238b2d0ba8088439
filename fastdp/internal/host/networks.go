package host

import (
	"context"
	"errors"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// checkMembership refuses a record that shows a forgotten Attachment.Network, in this port or in another port.
// The Host knows only the networks that have a member here.
func (h *Host) checkMembership(r record) error {
	p := r.membership()

	// Only the first member of a network, and a port that seems to be mistaken, pay for reading the other ports.
	networks := h.gate.Networks()
	isFirst := p.Network.IsValid() && !slices.Contains(networks, p.Network)
	if !isFirst && !slices.ContainsFunc(networks, p.Lacks) {
		return nil
	}

	return netmac.CheckMembership(p, func(yield func(netmac.Port) bool) {
		for _, port := range h.gate.Ports() {
			other := record{port, h.ports.link(port.Name)}
			q := other.membership()
			conflicts := p.Lacks(q.Network) || q.Lacks(p.Network)
			if conflicts && other.isWorking() && !yield(q) {
				return
			}
		}
	})
}

func (r record) membership() netmac.Port {
	return netmac.Port{Name: r.Name, Addresses: r.Addresses, Network: r.Network, Default: !r.link.networkOmitted}
}

// isWorking reports whether a port can pass frames. The members of a removed network are suspended or have
// exited, and their subnet has returned to the default network.
func (r record) isWorking() bool {
	if !r.link.wanted || r.link.suspended {
		return false
	}
	exists, _ := r.link.hasDevice(r.Name) // without evidence, nothing is refused
	return exists
}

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
