package pake

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"sync/atomic"

	"github.com/overweave/overweave/internal/base/ratelimit"
)

// A Listener is a [net.Listener] that wraps each connection of another listener as [Server] does. It is
// safe for concurrent use. Create it with [NewListener].
//
// Each remote IPv4 address or IPv6 /64 may fail 100 handshakes at once, and then 10 per second. Further
// handshakes wait for their turn, newest first, for at most [Config.HandshakeTimeout]. Connections other
// than TCP share one such limit, and so do all sources beyond the first 64 with recent failures.
type Listener struct {
	inner   net.Listener
	config  atomic.Pointer[Config] // package fmt cannot follow this pointer to the passwords
	guesses ratelimit.Guesses
}

// NewListener returns a listener that secures the connections of inner, and owns inner. If config is
// invalid, Accept fails immediately.
func NewListener(inner net.Listener, config Config) *Listener {
	config.Passwords = slices.Clone(config.Passwords)

	l := &Listener{inner: inner}
	l.config.Store(&config)
	return l
}

// Accept returns the next connection, which is a [*Conn]. It does not wait for the handshake, so the
// client is not yet authenticated.
func (l *Listener) Accept() (net.Conn, error) {
	if err := l.config.Load().validate(); err != nil {
		return nil, fmt.Errorf("pake: accept: %w", err)
	}

	conn, err := l.inner.Accept()
	if err != nil {
		return nil, err
	}

	return newConn(conn, handshake{
		config:  *l.config.Load(),
		latest:  l.config.Load,
		entropy: systemEntropy(),
		guesses: &l.guesses,
	}), nil
}

// SetPasswords replaces all passwords that the listener accepts. It takes 1 to [MaxPasswords] passwords,
// and checks them as it does the passwords in a [Config]. After an error, the previous passwords remain.
//
// Once SetPasswords has returned, the listener authenticates no further client with a removed password.
// A handshake in progress with such a password fails with [ErrPassword] at the server. Its client may
// already have finished its own part, and then gets an error from Read. Handshakes with a password
// that remains are not disturbed, and the limits on guessing keep their counts.
//
// Established connections stay open, so that replacing a password causes no outage. To lock out the
// users of a leaked password, call SetPasswords and then close each connection for which
// [Conn.UsesPassword] reports that password.
func (l *Listener) SetPasswords(passwords ...string) error {
	if len(passwords) == 0 {
		return errors.New("pake: set passwords: no password given; to refuse all clients, close the listener")
	}

	// Only the passwords ever change, so concurrent calls cannot lose any other setting.
	config := *l.config.Load()
	config.Password = passwords[0]
	config.Passwords = slices.Clone(passwords[1:])
	if err := config.validate(); err != nil {
		return fmt.Errorf("pake: set passwords: %w", err)
	}

	l.config.Store(&config)
	return nil
}

// Close closes the underlying listener. Connections that were already accepted stay open.
func (l *Listener) Close() error { return l.inner.Close() }

// Addr returns the address of the underlying listener.
func (l *Listener) Addr() net.Addr { return l.inner.Addr() }
