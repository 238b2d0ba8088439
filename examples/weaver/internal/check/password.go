package check

import (
	"context"
	"errors"
	"fmt"
	"net"

	"github.com/overweave/overweave/examples/weaver/internal/probe"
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
	switch security, err := probe.TryPasswords(ctx, conn, p.Passwords, p.MinSecurity); {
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
