package pake

import (
	"cmp"
	"context"
	"fmt"
	"net"
)

// A Dialer connects to servers that use [NewListener] or [Server]. It is safe for concurrent use, as
// long as its fields do not change.
type Dialer struct {
	// NetDialer opens the underlying connections. Its Timeout and Deadline apply to connecting and to
	// the handshake together. Nil means a zero [net.Dialer].
	NetDialer *net.Dialer

	// Config configures the client end of each connection.
	Config Config
}

// DialContext connects to address on the named network, which must be a stream network such as "tcp" or
// "unix", and completes the handshake. The result is a [*Conn]. The method fits the field DialContext
// of net/http's Transport.
//
// If ctx ends first, the error wraps the context's error. Once DialContext has returned, ctx has no
// effect. If the server does not accept the password, the error wraps [ErrPassword]. After any error, the
// underlying connection is closed. An invalid Config fails without connecting.
//
// DialContext makes one attempt. A fake server can test passwords in each handshake, so back off before
// you dial again.
func (d *Dialer) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	if err := d.Config.validate(); err != nil {
		return nil, fmt.Errorf("pake: dial %s: %w", address, err)
	}

	// The net.Dialer would apply its limits only to connecting.
	dialer := cmp.Or(d.NetDialer, new(net.Dialer))
	if dialer.Timeout != 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, dialer.Timeout)
		defer cancel()
	}
	if !dialer.Deadline.IsZero() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, dialer.Deadline)
		defer cancel()
	}

	inner, err := dialer.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}

	conn := Client(inner, d.Config)
	if err := conn.HandshakeContext(ctx); err != nil {
		return nil, err // a failed handshake has closed inner
	}
	return conn, nil
}
