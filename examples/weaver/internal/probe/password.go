package probe

import (
	"context"
	"errors"
	"net"

	"github.com/overweave/overweave/mesh"
)

// TryPasswords tries one password after another on a peer, as a daemon would, and closes conn. Each further
// password needs a new connection. The results are as for [mesh.CheckPassword].
func TryPasswords(ctx context.Context, conn net.Conn, passwords [][]byte, least mesh.Security) (security mesh.Security, err error) {
	if len(passwords) == 0 {
		passwords = [][]byte{nil}
	}

	for i, password := range passwords {
		if i > 0 {
			if conn, err = new(net.Dialer).DialContext(ctx, "tcp", conn.RemoteAddr().String()); err != nil {
				return "", err
			}
		}

		security, err = tryPassword(ctx, conn, password, least)
		if !errors.Is(err, mesh.ErrPassword) || errors.Is(err, mesh.ErrNoPassword) {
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
