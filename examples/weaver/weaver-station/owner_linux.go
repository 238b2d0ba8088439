package main

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"

	local "github.com/overweave/overweave/examples/weaver/internal/listeners"
)

// restrict keeps other users away from a loopback port, through which they would enter the network without
// its password. A user who names another address has asked to share the port.
//
// The kernel forgets the user of a client that has already closed its socket. acceptClosed admits such a client,
// which can read nothing, so that a message is not lost if its sender waits for no response.
func (f *joinFlags) restrict(l net.Listener, acceptClosed bool) net.Listener {
	if f.otherUsers || !l.Addr().(*net.TCPAddr).IP.IsLoopback() {
		return l
	}
	return ownerListener{Listener: l, owner: uint32(os.Geteuid()), acceptClosed: acceptClosed, log: f.logger()}
}

// An ownerListener accepts only the connections of one user and of root.
type ownerListener struct {
	net.Listener
	owner        uint32
	acceptClosed bool
	log          *slog.Logger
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
	switch {
	case l.acceptClosed && errors.Is(err, local.ErrClientClosed):
		return nil
	case err == nil && user != l.owner && user != 0:
		return fmt.Errorf("it comes from user %d", user)
	}
	return err
}
