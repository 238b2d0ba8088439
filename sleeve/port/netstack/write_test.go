package netstack

import (
	"bytes"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// blockWriters starts writers that each write one record of their own bytes, more than the sockets can
// buffer in total, and waits until the writers are blocked.
func blockWriters(t *testing.T, writers, size int) (client, server net.Conn, errs chan error) {
	a, b := cable(t, nil)
	l, err := b.Listen("tcp", ":80")
	require.NoError(t, err)
	client, err = a.DialContext(t.Context(), "tcp", "10.1.0.2:80")
	require.NoError(t, err)
	server, err = l.Accept()
	require.NoError(t, err)
	errs = make(chan error, writers)
	for w := range writers {
		go func() {
			_, err := client.Write(bytes.Repeat([]byte{byte(w)}, size))
			errs <- err
		}()
	}
	time.Sleep(time.Second)
	return client, server, errs
}

func TestConcurrentWritesStayWhole(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const writers, size = 4, 3 << 20
		_, server, errs := blockWriters(t, writers, size)
		record := make([]byte, size)
		for range writers {
			_, err := io.ReadFull(server, record)
			require.NoError(t, err)
			require.Equal(t, size, bytes.Count(record, record[:1]))
			require.NoError(t, <-errs)
		}
	})
}

func TestWaitingWritersAreInterrupted(t *testing.T) {
	for want, interrupt := range map[error]func(net.Conn) error{
		net.ErrClosed:          net.Conn.Close,
		os.ErrDeadlineExceeded: func(c net.Conn) error { return c.SetWriteDeadline(time.Now().Add(time.Second)) },
		syscall.EPIPE:          func(c net.Conn) error { return c.(*conn).CloseWrite() },
	} {
		synctest.Test(t, func(t *testing.T) {
			const writers = 3
			client, _, errs := blockWriters(t, writers, 8<<20)
			require.NoError(t, interrupt(client))
			for range writers {
				require.ErrorIs(t, <-errs, want)
			}
		})
	}
}

// TestClosedUDPPort covers IPv6 and the stack's own addresses too.
func TestClosedUDPPort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _ := cable(t, nil)
		var clients sync.WaitGroup
		for _, address := range []string{"10.1.0.2:53", "[fd00::2]:53", "10.1.0.1:53", "[fd00::1]:53"} {
			c, err := a.DialContext(t.Context(), "udp", address)
			require.NoError(t, err)
			require.NoError(t, c.SetDeadline(time.Now().Add(time.Second)))
			clients.Go(func() {
				_, err := c.Read(make([]byte, 10))
				assert.ErrorIs(t, err, syscall.ECONNREFUSED, address)
			})
			synctest.Wait()
			_, err = c.Write([]byte("query"))
			require.NoError(t, err)
		}
		clients.Wait()
	})
}
