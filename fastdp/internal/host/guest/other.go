//go:build !linux

package guest

import (
	"errors"
	"net/netip"

	"github.com/overweave/overweave/internal/kernel/repair"
)

// Gateways works only on Linux.
type Gateways struct{}

func KeepGateways(*repair.Loop, string, bool) *Gateways { return nil }
func (*Gateways) Set([]Gateway) error                   { return errors.ErrUnsupported }
func (*Gateways) Named() []netip.Prefix                 { return nil }
func RemoveGateways(string) error                       { return nil }

type socket struct{}

func openSocket(string) (*socket, error)          { return nil, errors.ErrUnsupported }
func (*socket) close()                            {}
func (*socket) send(...[]byte) error              { return errors.ErrUnsupported }
func (*socket) firstFrame() (<-chan error, error) { return nil, errors.ErrUnsupported }
func (*socket) hasCarrier() (bool, error)         { return false, errors.ErrUnsupported }
