package main

import (
	"context"
	"io"
	"log/slog"
	"net"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// relayed returns the two ends of a connection through serve.
func relayed(ctx context.Context, t *testing.T) (client, server net.Conn) {
	n := newSite(t).plain
	front, err := n.Listen("tcp", ":8080")
	require.NoError(t, err)
	back, err := n.Listen("tcp", ":8081")
	require.NoError(t, err)
	go serve(ctx, front, slog.New(slog.DiscardHandler), func(net.Conn) (net.Conn, error) { return n.Dial("tcp", "db:8081") })
	client, err = n.Dial("tcp", "db:8080")
	require.NoError(t, err)
	server, err = back.Accept()
	require.NoError(t, err)
	synctest.Wait()
	return client, server
}

func TestRelayPassesReset(t *testing.T) {
	for _, who := range []string{"client", "server", "interrupt"} {
		for _, busy := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				from, to := relayed(ctx, t)
				if who == "server" {
					from, to = to, from
				}
				if busy { // the relay's write gets the error, so its read gets only EOF
					go func() { _, _ = to.Write(make([]byte, 64<<20)) }()
					time.Sleep(time.Second)
					require.NoError(t, to.SetWriteDeadline(time.Now()))
					synctest.Wait()
				}
				if who == "interrupt" {
					cancel()
				} else {
					resetOnClose(from, true)
					require.NoError(t, from.Close())
				}
				_, err := io.ReadAll(to)
				require.ErrorIs(t, err, syscall.ECONNRESET, "%s, busy: %v", who, busy)
			})
		}
	}
}

// stolenError is a connection after a reset whose error a write has consumed, but has not returned yet.
type stolenError struct {
	net.Conn
	writing chan struct{}
}

func (c stolenError) Read([]byte) (int, error) {
	<-c.writing
	return 0, io.EOF
}

func (c stolenError) Write([]byte) (int, error) {
	close(c.writing)
	time.Sleep(time.Millisecond)
	return 0, syscall.ECONNRESET
}

func TestRelayDistrustsEOFAfterFailedWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := relayed(t.Context(), t)
		pipe, _ := net.Pipe()
		go relay(stolenError{pipe, make(chan struct{})}, near)
		_, err := io.WriteString(far, "response")
		require.NoError(t, err)
		_, err = io.ReadAll(far)
		require.ErrorIs(t, err, syscall.ECONNRESET)
	})
}

func TestListensOnBothLoopbackAddresses(t *testing.T) {
	other, err := net.Listen("tcp", "[::1]:0")
	if err != nil {
		t.Skip("no IPv6:", err)
	}
	require.NoError(t, other.Close())
	var warnings strings.Builder
	log := slog.New(slog.NewTextHandler(&warnings, nil))
	for _, address := range []string{"0", ":0", "LocalHost:0"} {
		ls, err := listenLocally(address, log)
		require.NoError(t, err)
		defer ls.close()
		require.Len(t, ls, 2)
		_, port, _ := net.SplitHostPort(ls[0].Addr().String())
		require.Equal(t, []string{"127.0.0.1:" + port, "[::1]:" + port}, []string{ls[0].Addr().String(), ls[1].Addr().String()})

		warnings.Reset()
		require.NoError(t, ls[0].Close())
		again, err := listenLocally(port, log)
		require.NoError(t, err)
		again.close()
		require.Contains(t, warnings.String(), "another program has this port")
	}
	ls, err := listenLocally("127.0.0.1:0", log)
	require.NoError(t, err)
	ls.close()
	require.Len(t, ls, 1)
}
