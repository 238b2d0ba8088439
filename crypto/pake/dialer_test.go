package pake

import (
	"context"
	"io"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func listenTCP(t *testing.T) net.Listener {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { l.Close() })
	return l
}

func TestDialerOutlivesItsContext(t *testing.T) {
	l := NewListener(listenTCP(t), testConfig)
	echoed := async(func() error {
		conn, err := l.Accept()
		if err != nil {
			return err
		}
		defer conn.Close()
		_, err = io.CopyN(conn, conn, 1)
		return err
	})

	ctx, cancel := context.WithCancel(t.Context())
	dialer := Dialer{Config: testConfig}
	conn, err := dialer.DialContext(ctx, "tcp", l.Addr().String())
	cancel()
	require.NoError(t, err)
	defer conn.Close()
	require.True(t, conn.(*Conn).UsesPassword(testConfig.Password), "the handshake is complete")

	require.NoError(t, writeErr(conn, []byte{1}))
	require.NoError(t, readErr(conn))
	require.NoError(t, <-echoed)
}

// The server in this test never responds.
func TestDialerClosesAfterFailure(t *testing.T) {
	const limit = 200 * time.Millisecond
	for name, c := range map[string]struct {
		configure func(*Dialer)
		want      error
	}{
		"context":  {func(*Dialer) {}, context.Canceled},
		"timeout":  {func(d *Dialer) { d.NetDialer = &net.Dialer{Timeout: limit} }, context.DeadlineExceeded},
		"deadline": {func(d *Dialer) { d.NetDialer = &net.Dialer{Deadline: time.Now().Add(limit)} }, context.DeadlineExceeded},
	} {
		t.Run(name, func(t *testing.T) {
			l := listenTCP(t)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()

			closed := async(func() error {
				conn, err := l.Accept()
				if err != nil {
					return err
				}
				defer conn.Close()

				if c.want == context.Canceled {
					_ = readErr(conn) // the offer shows that the handshake has begun
					cancel()
				}
				_, err = io.Copy(io.Discard, conn)
				return err
			})

			dialer := Dialer{Config: Config{Password: testConfig.Password, HandshakeTimeout: -1}}
			c.configure(&dialer)
			conn, err := dialer.DialContext(ctx, "tcp", l.Addr().String())
			require.ErrorIs(t, err, c.want)
			require.True(t, conn == nil, "the interface itself must be nil")
			require.NoError(t, <-closed)
		})
	}
}

func TestDialerChecksConfigBeforeConnecting(t *testing.T) {
	_, err := new(Dialer).DialContext(t.Context(), "no such network", "server")
	require.EqualError(t, err, "pake: dial server: Config.Password is empty")
}
