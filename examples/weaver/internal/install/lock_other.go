//go:build !linux

package install

import "github.com/overweave/overweave/examples/weaver/internal/systemdunit"

// Lock fails, because only Linux has systemd.
func Lock() (unlock func(), err error) { return nil, systemdunit.ErrNoSystemd }

// CheckLock fails, because only Linux has systemd.
func CheckLock() error { return systemdunit.ErrNoSystemd }
