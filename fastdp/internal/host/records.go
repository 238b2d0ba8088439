package host

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/internal/host/gate"
	"github.com/overweave/overweave/fastdp/internal/host/gate/nftchecks"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/packet/netmac"
)

// A record is the desired state of a port. The gate holds the port's whole protection, and the portTable the rest.
type record struct {
	gate.Port
	link linkSettings
}

// linkSettings are the parts of an [Attachment] that the Host needs after Attach, and that are no protection.
type linkSettings struct {
	wanted    bool // false for a missing port
	suspended bool // see Host.Suspend
	hairpin   bool
	gateway   netip.Addr
	existing  bool // see Attachment.Existing
	index     int  // of the device that was attached, or 0 if it is not known

	// networkOmitted is set if a request in this run has named neither a network nor the default network.
	networkOmitted bool
}

// record returns the record of a port. It is not attached if there is no such port.
func (h *Host) record(port string) record { return record{h.gate.Port(port), h.ports.link(port)} }

// nextRecord checks a request, and returns the record that replaces before. The MAC address is nil unless a check needs it.
func (h *Host) nextRecord(a Attachment, before record) (_ record, err error) {
	link := a.Link
	if a.Network.IsValid() && h.gate.Unisolated != nil {
		return record{}, fmt.Errorf("attach %s to network %s: this host cannot isolate networks: %w", link.HostName, a.Network, h.gate.Unisolated)
	}
	if before.link.suspended {
		if exists, err := before.link.hasDevice(link.HostName); exists || err != nil {
			return record{}, fmt.Errorf("attach %s: the port is suspended; detach it first", link.HostName)
		}
	}

	requested := link.MAC
	if link.MAC, err = netmac.Choose(h.cfg.Networks, a.Network, link.Addresses, link.MAC); err != nil {
		return record{}, fmt.Errorf("attach %s: %w", link.HostName, err)
	}
	next := record{
		Port: gate.Port{
			Name:            link.HostName,
			Attached:        true,
			Addresses:       slices.Clone(link.Addresses),
			Network:         a.Network,
			AllowAddresses:  slices.Clone(a.AllowAddresses),
			Router:          a.Router,
			Exposed:         a.Exposed,
			NoDefaultGuards: a.NoDefaultGuards,
			TAP:             link.TAP,
			DHCP:            link.Guest.DHCP,
			IngressQdisc:    a.IngressQdisc || before.IngressQdisc,
			// A container runtime may still give the interface the requested address, which is another member's.
			PinMAC: requested != nil && !bytes.Equal(requested, link.MAC),
		},
		link: linkSettings{wanted: true, hairpin: link.Hairpin, gateway: link.Gateway, existing: link.Guest.Existing},
	}
	next.link.networkOmitted = !a.Network.IsValid() && !a.DefaultNetwork
	if err := h.checkMembership(next); err != nil {
		return record{}, fmt.Errorf("attach %s: %w", link.HostName, err)
	}

	guarded := h.cfg.SpoofGuard || before.NeedsMAC() || knownByMAC(next.Port)
	if !link.TAP && !guarded && !a.Network.IsValid() && !before.Network.IsValid() {
		return next, nil
	}
	exists, err := before.link.hasDevice(link.HostName)
	switch {
	case err != nil:
		return record{}, err
	case exists:
		current, _ := device.PeerMAC(link.HostName) // the workload may have just exited
		// If the rules were flushed while no Host was running, only the MAC address shows the membership.
		if before.Network != a.Network && (before.Network.IsValid() || !a.Network.Contains(netmac.Addr(current))) {
			return record{}, fmt.Errorf("%w to another network, via port %s", device.ErrAttached, link.HostName)
		}
		if before.MAC != nil && !before.Router { // a container can change its interface's address
			link.MAC = before.MAC
		} else if current != nil {
			link.MAC = current
		}
	case link.MAC == nil && link.TAP:
		link.MAC = netmac.Guest(h.cfg.Peer.Name.String(), link.HostName)
	}
	if link.MAC == nil && guarded {
		link.MAC = randomMAC()
	}
	next.MAC = slices.Clone(link.MAC)
	return next, nil
}

func randomMAC() net.HardwareAddr {
	mac := make(net.HardwareAddr, 6)
	_, _ = rand.Read(mac)
	mac[0] = mac[0]&^1 | 2 // unicast, locally administered
	return mac
}

// setRecord replaces the record of a locked port, and applies the rules that depend on it. After an error the
// record is replaced all the same, and Run keeps trying to apply it.
func (h *Host) setRecord(p *port, r record) error {
	_, wasHost := h.gate.Port(p.name).HostInterface()
	h.ports.setLink(p, r.link)
	firstOrLast, err := h.gate.Set(r.Port)
	h.firewall.SetWorkload(p.name, workloadOf(r.Port))
	if !r.DHCP {
		h.dhcp.Stop(p.name)
	}
	if firstOrLast {
		h.reconciler.Poke() // the ports of the default network may gain or lose their filters
	}
	if _, isHost := r.HostInterface(); isHost || wasHost || firstOrLast {
		_, errRouting := h.applyRouting()
		err = errors.Join(err, h.firewall.Check(), errRouting)
	}
	if err != nil {
		return fmt.Errorf("protect port %s: %w", p.name, err)
	}
	return nil
}

// adoptRecords returns the records of the ports that previous runs have left. It combines the devices, the
// rules in the kernel and Config.Attached.
func (c Config) adoptRecords(links wiring.Links) []record {
	records, previous := map[string]record{}, nftchecks.Previous(c.Bridge)
	adopt := func(port string) record {
		if r, known := records[port]; known {
			return r
		}
		rules := previous[port]
		r := record{
			Port: gate.Port{Name: port, Attached: true, MAC: rules.MAC, Network: rules.Network, Unknown: rules.MAC == nil},
			link: linkSettings{wanted: true},
		}
		for _, addr := range rules.Addrs {
			r.Addresses = append(r.Addresses, netip.PrefixFrom(addr, addr.BitLen()))
		}
		if guest := links.ByName[port].Guest(); guest != nil {
			r.TAP, r.MAC = true, guest
			r.link.index = links.ByName[port].Index
		}
		return r
	}
	found := links.Attached(c.Bridge)
	for _, port := range found {
		records[port] = adopt(port)
	}
	for _, a := range append(joinedNetworks(links, found), c.Attached...) {
		if a.Link.HostName == "" {
			continue
		}
		r := adopt(a.Link.HostName)
		r.link.hairpin, r.Router, r.Network = a.Link.Hairpin, a.Router, cmp.Or(a.Network, r.Network)
		r.DHCP, r.link.gateway = a.Link.Guest.DHCP && r.TAP, a.Link.Gateway
		r.link.existing = a.Link.Guest.Existing
		r.Exposed = a.Exposed
		r.AllowAddresses = slices.Clone(a.AllowAddresses)
		r.NoDefaultGuards = a.NoDefaultGuards
		if a.Link.Addresses != nil {
			r.Addresses, r.Unknown = slices.Clone(a.Link.Addresses), false
		}
		if _, isHost := r.HostInterface(); isHost {
			r.MAC, _ = netmac.Choose(c.Networks, r.Network, r.Addresses, nil) // nil if the range has changed
		} else if r.MAC == nil && c.SpoofGuard {
			r.MAC, _ = device.PeerMAC(a.Link.HostName) // the container may have exited
		}
		records[a.Link.HostName] = r
	}
	return slices.Collect(maps.Values(records))
}

// joinedNetworks reconstructs the attachments that JoinNetwork made in previous runs from the host's
// interfaces. Without them, the Host would remove the rules that keep the host from routing between networks.
func joinedNetworks(links wiring.Links, ports []string) (list []Attachment) {
	for _, port := range ports {
		l := links.ByName[port]
		iface := links.ByIndex[l.Peer].Name
		if l.PeerNetNS >= 0 || !strings.HasPrefix(iface, netmac.HostPrefix) {
			continue
		}
		addrs, _ := device.Addresses(iface) // the next JoinNetwork restores missing addresses
		addrs6, _ := device.Addresses6(iface)
		a := Attachment{
			Link:   device.Attachment{HostName: port, Addresses: slices.Concat(addrs, addrs6)},
			Router: true,
		}
		for _, addr := range addrs {
			if name, _ := netmac.HostNames(addr); name == port {
				a.Network = addr.Masked()
			}
		}
		list = append(list, a)
	}
	return list
}
