package httpapi

import (
	"fmt"
	"net"
	"os"
	"path/filepath"

	"github.com/overweave/overweave/examples/weaver/internal/listeners"
)

// ListenControl opens the control socket at an absolute path or at host:port. A Unix socket is accessible
// only to its owner, and replaces a stale socket left by a crashed daemon.
func ListenControl(address string) (net.Listener, error) {
	if !filepath.IsAbs(address) {
		l, err := net.Listen("tcp", address)
		if err != nil {
			return nil, fmt.Errorf("control address: %w", err)
		}
		return l, nil
	}
	return listenUnix(address)
}

// listenUnix opens a Unix socket. It creates the socket with a temporary name and restricted permissions, and then renames it,
// which replaces the socket of a crashed daemon.
func listenUnix(path string) (net.Listener, error) {
	temporary, err := listeners.PrepareControlSocket(path)
	if err != nil {
		return nil, err
	}

	_ = os.Remove(temporary) // left by a crashed daemon with the same process ID, which is common in containers
	l, err := listeners.ListenPrivate(temporary)
	if err != nil {
		return nil, fmt.Errorf("control socket: %w", err)
	}
	l.SetUnlinkOnClose(false) // the socket is renamed; socketFile removes it
	if err := os.Rename(temporary, path); err != nil {
		_ = l.Close()
		_ = os.Remove(temporary)
		return nil, fmt.Errorf("control socket: %w", err)
	}
	return &socketFile{Listener: fileListener{l}, path: path}, nil
}

// socketFile is a listener that removes the file of its socket when it is closed.
type socketFile struct {
	net.Listener
	path string
}

func (s *socketFile) Close() error {
	err := s.Listener.Close()
	if err == nil {
		_ = os.Remove(s.path)
	}
	return err
}
