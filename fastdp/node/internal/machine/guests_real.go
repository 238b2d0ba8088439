package machine

import (
	"net/netip"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/internal/host/guest"
	"github.com/overweave/overweave/internal/kernel/conntrack"
)

func (h linuxHost) OpenGuests() Guests {
	ports, gateways := h.engine.OpenGuests()
	return linuxGuests{ports, gateways}
}

// linuxGuests implements Guests for the running kernel.
type linuxGuests struct {
	*guest.Ports
	gateways *guest.Gateways
}

func (l linuxGuests) SetGateways(list []guest.Gateway) error { return l.gateways.Set(list) }

func (linuxGuests) Connections(addrs []netip.Addr) (list []Connection, err error) {
	open, err := conntrack.Export(addrs)
	for _, t := range open {
		list = append(list, Connection{Protocol: allow.Protocol(t.Protocol), Client: t.Source, Server: t.Destination})
	}
	return list, err
}

func (linuxGuests) AdoptConnections(addrs []netip.Addr, list []Connection) error {
	var open []conntrack.Tuple
	for _, c := range list {
		open = append(open, conntrack.Tuple{Protocol: uint8(c.Protocol), Source: c.Client, Destination: c.Server})
	}
	return conntrack.Import(addrs, open)
}
