//go:build !linux

package dnshold

import (
	"errors"
	"net/netip"
	"time"
)

type table struct {
	name     string
	lifetime time.Duration
}

func (*table) write([]netip.Addr) error { return errors.ErrUnsupported }

// Remove does nothing.
func Remove(string) error { return nil }
