//go:build !linux

package install

import (
	"errors"
	"io"
)

// Keep fails, because only Linux has systemd.
func (Snapshot) Keep() (io.Closer, error) { return nil, errors.ErrUnsupported }
