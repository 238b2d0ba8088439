//go:build !linux

package tunnelguard

import "errors"

// Probe fails, because only Linux has nftables.
func Probe() (Level, error) { return Unsupported, errors.ErrUnsupported }

// Read returns no rules.
func Read(string) (Rules, error) { return Rules{}, nil }

// Blocked returns 0.
func Blocked(string) uint64 { return 0 }
