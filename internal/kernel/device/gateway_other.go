//go:build !linux

package device

import (
	"errors"
	"net/netip"
)

// RemoveGateway works only on Linux.
func RemoveGateway(string, string, netip.Addr) error { return errors.ErrUnsupported }
