package check

import (
	"context"
	"errors"
	"fmt"
	"net"

	"github.com/overweave/overweave/mesh"
)

// checkPassword tries the passwords on a peer, and closes conn. connected is the result of connecting to that peer.
func checkPassword(ctx context.Context, c *Config, conn net.Conn, connected Result) Result {
	p, address := c.Protection, conn.RemoteAddr().String()
	if p == nil || c.running || p.Password && len(p.Passwords) == 0 {
		_ = conn.Close()
		return connected
	}
	r := connected
	switch security, err := tryPasswords(ctx, conn, p); {
	case err == nil && security != mesh.SecurityNone:
		r.Text += ", and has the same password"
	case err == nil && p.Password:
		r.State, r.Text = Warning, address+" has no password, so the connection would be unencrypted"
	case err == nil:
	case ctx.Err() != nil:
		r = c.inconclusive("peer", "whether "+address+" has the same password")
	case errors.Is(err, mesh.ErrPassword):
		r.State, r.Text, r.Remedy = Failed, err.Error(), "give all hosts the same password, with --password-file"
	default:
		r.State, r.Text = Failed, fmt.Sprintf("%v; check that a daemon is listening there, and compare --min-security", err)
	}
	return r
}

// tryPasswords tries one password after another, as a daemon would, and closes conn. Each further password needs a
// new connection.
func tryPasswords(ctx context.Context, conn net.Conn, p *Protection) (security mesh.Security, err error) {
	passwords := p.Passwords
	if len(passwords) == 0 {
		passwords = [][]byte{nil}
	}
	for i, password := range passwords {
		if i > 0 {
			if conn, err = new(net.Dialer).DialContext(ctx, "tcp", conn.RemoteAddr().String()); err != nil {
				return "", err
			}
		}
		if security, err = tryPassword(ctx, conn, password, p.MinSecurity); !errors.Is(err, mesh.ErrPassword) || errors.Is(err, mesh.ErrNoPassword) {
			break
		}
	}
	return security, err
}

func tryPassword(ctx context.Context, conn net.Conn, password []byte, least mesh.Security) (mesh.Security, error) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	return mesh.CheckPassword(conn, password, least)
}
