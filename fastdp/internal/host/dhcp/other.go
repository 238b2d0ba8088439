//go:build !linux

package dhcp

import (
	"errors"
	"io"
)

func listen(int) (io.ReadWriteCloser, error) { return nil, errors.ErrUnsupported }
