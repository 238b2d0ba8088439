//go:build !unix

package fdkeeper

import (
	"errors"
	"net"
	"os"
)

func send(*net.UnixConn, string, *os.File) error      { return errors.ErrUnsupported }
func receive(*net.UnixConn) ([]byte, *os.File, error) { return nil, nil, errors.ErrUnsupported }
