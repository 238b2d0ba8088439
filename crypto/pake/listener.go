package pake

import (
	"fmt"
	"net"
	"slices"

	"github.com/overweave/overweave/internal/base/ratelimit"
)

// NewListener returns a listener that wraps each connection of inner as [Server] does. Its Accept method
// returns a [*Conn] without waiting for the handshake, so the client is not yet authenticated. If config
// is invalid, Accept fails immediately.
//
// Each remote IPv4 address or IPv6 /64 may fail 100 handshakes at once, and then 10 per second. Further
// handshakes wait for their turn, newest first, for at most [Config.HandshakeTimeout]. Connections other
// than TCP share one such limit, and so do all sources beyond the first 64 with recent failures.
func NewListener(inner net.Listener, config Config) net.Listener {
	if err := config.validate(); err != nil {
		return &listener{Listener: inner, err: fmt.Errorf("pake: accept: %w", err)}
	}

	config.Passwords = slices.Clone(config.Passwords)
	guesses := new(ratelimit.Guesses)
	wrap := func(conn net.Conn) *Conn { return newServer(conn, config, guesses) }
	return &listener{Listener: inner, wrap: wrap}
}

type listener struct {
	net.Listener
	wrap func(net.Conn) *Conn // a function, so that printing the listener cannot reveal the passwords
	err  error                // why the configuration is invalid
}

func (l *listener) Accept() (net.Conn, error) {
	if l.err != nil {
		return nil, l.err
	}

	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return l.wrap(conn), nil
}
