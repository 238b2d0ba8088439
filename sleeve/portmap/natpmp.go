package portmap

import (
	"context"
	"net/netip"
	"time"

	natpmp "github.com/jackpal/go-nat-pmp"
)

// natPMP is a client for NAT-PMP (RFC 6886). The library takes no context, so each of its calls runs for
// up to answerTimeout.
type natPMP struct{ path }

func (*natPMP) name() string { return "NAT-PMP" }

func (c *natPMP) client() *natpmp.Client {
	return natpmp.NewClientWithTimeout(c.gateway.AsSlice(), answerTimeout)
}

func (c *natPMP) add(_ context.Context, suggested uint16) (netip.AddrPort, time.Duration, error) {
	addr, err := c.client().GetExternalAddress()
	if err != nil {
		return netip.AddrPort{}, 0, err
	}
	mapping, err := c.client().AddPortMapping("udp", int(c.local.Port()), int(suggested), int(lifetime.Seconds()))
	if err != nil {
		return netip.AddrPort{}, 0, err
	}
	external := netip.AddrPortFrom(netip.AddrFrom4(addr.ExternalIPAddress), mapping.MappedExternalPort)
	return external, time.Duration(mapping.PortMappingLifetimeInSeconds) * time.Second, nil
}

func (c *natPMP) remove(context.Context) error {
	_, err := c.client().AddPortMapping("udp", int(c.local.Port()), 0, 0)
	return err
}
