//go:build !linux

package conntrack

import (
	"errors"
	"net/netip"
)

// Edit works only on Linux.
func Edit(int, func(*Entry) Action) (int, error) { return 0, errors.ErrUnsupported }

func flushAddr(netip.Addr) bool { return false }
