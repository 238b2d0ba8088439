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

func (*table) watch(context.Context, func()) error { return errors.ErrUnsupported }

type sink struct{}

func (*sink) set([]netip.Addr) error { return errors.ErrUnsupported }

func (*sink) close() {}

// CheckSharing returns [errors.ErrUnsupported].
func CheckSharing() error { return errors.ErrUnsupported }

// Remove does nothing.
func Remove(string) error { return nil }
