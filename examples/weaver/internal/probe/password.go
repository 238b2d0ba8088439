package probe

import (
	"context"
	"errors"
	"io"
	"net"
	"syscall"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh"
)

// A daemon accepts ten connections per second from one source, and closes further connections without
// a word. That says nothing about the password, so the handshake is repeated after a pause.
const (
	redialPause = 150 * time.Millisecond
	maxRedials  = 3
)

// TryPasswords tries one password after another on a peer, as a daemon would, and closes conn. Each further
// password needs a new connection. The results are as for [mesh.CheckPassword].
func TryPasswords(ctx context.Context, conn net.Conn, passwords [][]byte, least mesh.Security) (security mesh.Security, err error) {
	if len(passwords) == 0 {
		passwords = [][]byte{nil}
	}

	for i, password := range passwords {
		if i > 0 {
			if conn, err = redial(ctx, conn); err != nil {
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
	for redials := 0; ; redials++ {
		security, err := handshake(ctx, conn, password, least)
		if !isHangUp(err) || redials == maxRedials {
			return security, err
		}

		if err := backoff.Sleep(ctx, redialPause); err != nil {
			return "", err
		}
		if conn, err = redial(ctx, conn); err != nil {
			return "", err
		}
	}
}

func handshake(ctx context.Context, conn net.Conn, password []byte, least mesh.Security) (mesh.Security, error) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	return mesh.CheckPassword(conn, password, least)
}

func redial(ctx context.Context, old net.Conn) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", old.RemoteAddr().String())
}

// isHangUp reports whether the peer has closed the connection before it gave a verdict.
func isHangUp(err error) bool {
	if errors.Is(err, mesh.ErrPassword) {
		return false
	}
	return errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}
