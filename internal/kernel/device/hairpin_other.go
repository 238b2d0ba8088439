//go:build !linux

package device

import "errors"

// SetHairpin works only on Linux.
func SetHairpin(string, bool) error { return errors.ErrUnsupported }
