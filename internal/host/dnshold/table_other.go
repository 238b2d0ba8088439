//go:build !linux

package dnshold

import (
	"context"
	"errors"
	"net/netip"
	"time"
)

type table struct{}

func tableName(bridge string) string { return bridge }

func newTable(string, time.Duration) *table { return &table{} }

func (*table) write(Addresses) error { return errors.ErrUnsupported }

func (*table) missing() bool { return true }

func openPlaceholders([]netip.Addr) (closeAll func()) { return func() {} }

func (*table) watch(context.Context, func()) error { return errors.ErrUnsupported }

// CheckSharing returns [errors.ErrUnsupported].
func CheckSharing() error { return errors.ErrUnsupported }

// Remove does nothing.
func Remove(string) error { return nil }
