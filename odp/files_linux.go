package odp

import (
	"errors"
	"fmt"
	"os"

	"github.com/overweave/overweave/internal/base/descriptor"
)

// fileConn is an inherited upcall socket. Package netlink cannot adopt a file.
type fileConn struct{ *os.File }

func (fileConn) JoinGroup(uint32) error { return errors.ErrUnsupported }

// fileSocket returns a socket with a duplicate of the result of socketFiles.
func fileSocket(files []*os.File) (Socket, error) {
	if len(files) != 1 {
		return nil, fmt.Errorf("got %d files, want 1", len(files))
	}
	own, err := descriptor.Dup(files...)
	if err != nil {
		return nil, err
	}
	s, err := wrapSocket(fileConn{own[0]})
	if err != nil {
		descriptor.Close(own)
		return nil, err
	}
	return s, nil
}

func socketFiles(s Socket) ([]*os.File, error) {
	k, ok := s.(*kernelSocket)
	if !ok {
		return nil, errors.ErrUnsupported
	}
	return descriptor.Dup(k.conn)
}
