//go:build !linux

package resolvconf

import (
	"errors"
	"net/netip"
)

func mount(int, netip.Addr, string) error { return errors.ErrUnsupported }
