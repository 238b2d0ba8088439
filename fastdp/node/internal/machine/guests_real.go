package machine

import (
	"context"
	"errors"
	"net/netip"
)

func (linux) OpenGuests(Host) Guests { return unsupportedGuests{} }

type unsupportedGuests struct{}

func (unsupportedGuests) SetGateways([]SharedGateway) error       { return errors.ErrUnsupported }
func (unsupportedGuests) AwaitFrame(context.Context, Guest) error { return errors.ErrUnsupported }
func (unsupportedGuests) Announce(context.Context, Guest) error   { return errors.ErrUnsupported }
func (unsupportedGuests) Connections([]netip.Addr) ([]Connection, error) {
	return nil, errors.ErrUnsupported
}
func (unsupportedGuests) AdoptConnections([]netip.Addr, []Connection) error {
	return errors.ErrUnsupported
}
