//go:build !linux

package listeners

import (
	"errors"
	"net"
)

// ClientUID always fails, because it needs Linux.
func ClientUID(*net.TCPConn) (uint32, error) { return 0, errors.ErrUnsupported }
