// Package descriptor duplicates and closes file descriptors, and turns them back into sockets. It serves the
// types that can pass their sockets to another process.
package descriptor

import (
	"fmt"
	"net"
	"os"
)

// Close closes duplicates of descriptors. That cannot lose data, so it ignores errors.
func Close(files []*os.File) {
	for _, f := range files {
		_ = f.Close()
	}
}

// TCPListener returns a listener with a duplicate of a file, or an error if the file is not a TCP socket.
func TCPListener(f *os.File) (*net.TCPListener, error) {
	l, err := net.FileListener(f)
	if err != nil {
		return nil, err
	}
	tcp, ok := l.(*net.TCPListener)
	if !ok {
		_ = l.Close()
		return nil, fmt.Errorf("%s is not a TCP socket", l.Addr())
	}
	return tcp, nil
}

// UDPConn returns a connection with a duplicate of a file, or an error if the file is not a UDP socket.
func UDPConn(f *os.File) (*net.UDPConn, error) {
	conn, err := net.FilePacketConn(f)
	if err != nil {
		return nil, err
	}
	udp, ok := conn.(*net.UDPConn)
	if !ok {
		_ = conn.Close()
		return nil, fmt.Errorf("%s is not a UDP socket", conn.LocalAddr())
	}
	return udp, nil
}
