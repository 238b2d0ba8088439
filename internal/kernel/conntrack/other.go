//go:build !linux

package conntrack

import (
	"errors"
	"net/netip"
)

// Ended works only on Linux.
type Ended struct{}

// Review works only on Linux.
func Review(int, Request) (Changes, error) { return Changes{}, errors.ErrUnsupported }

func flushAddr(netip.Addr) bool { return false }

func create([]Tuple, bool) error { return errors.ErrUnsupported }
