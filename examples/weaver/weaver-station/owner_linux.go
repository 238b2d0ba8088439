package main

import (
	"fmt"
	"log/slog"
	"net"
	"os"

	local "github.com/overweave/overweave/examples/weaver/internal/listeners"
)

// restrict keeps other users away from a loopback port, through which they would enter the network without
// its password. A user who names another address has asked to share the port.
func (f *joinFlags) restrict(l net.Listener) net.Listener {
	if f.otherUsers || !l.Addr().(*net.TCPAddr).IP.IsLoopback() {
		return l
	}
	return ownerListener{Listener: l, owner: uint32(os.Geteuid()), log: f.logger()}
}

// An ownerListener accepts only the connections of one user and of root.
type ownerListener struct {
	net.Listener
	owner uint32
	log   *slog.Logger
}

func (l ownerListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}

		err = l.check(conn.(*net.TCPConn))
		if err == nil {
			return conn, nil
		}

		l.log.Warn("connection refused; --allow-other-users accepts every user", "err", err)
		resetOnClose(conn, true)
		_ = conn.Close()
	}
}

func (l ownerListener) check(conn *net.TCPConn) error {
	user, err := local.ClientUID(conn)
	if err == nil && user != l.owner && user != 0 {
		return fmt.Errorf("it comes from user %d", user)
	}
	return err
}
