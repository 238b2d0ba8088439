package proxy

import (
	"io"
	"net"
	"net/http"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func tcpPair(t *testing.T) (a, b net.Conn) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	a, err = net.Dial("tcp", l.Addr().String())
	require.NoError(t, err)
	b, err = l.Accept()
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = a.Close(), b.Close() })
	return a, b
}

func TestJoinPassesReset(t *testing.T) {
	for side := range 2 {
		user, userSide := tcpPair(t)
		docker, dockerSide := tcpPair(t)
		go join(userSide, userSide, dockerSide, dockerSide)
		ends := []net.Conn{user, docker}
		require.NoError(t, ends[side].(*net.TCPConn).SetLinger(0))
		require.NoError(t, ends[side].Close())
		_, err := io.ReadAll(ends[1-side])
		require.ErrorIs(t, err, syscall.ECONNRESET)
	}
}

func TestTruncatedBodyStaysTruncated(t *testing.T) {
	url := newProxy(t, Config{}, func(w http.ResponseWriter, _ *http.Request) {
		_, _ = flusher{w}.Write([]byte("half of an archive"))
		panic(http.ErrAbortHandler)
	})
	r, err := http.NewRequest(http.MethodGet, url+"/v1.44/containers/c/export", nil)
	require.NoError(t, err)
	r.Header.Set("Connection", "Upgrade")
	r.Header.Set("Upgrade", "h2c")
	answer, err := http.DefaultClient.Do(r)
	require.NoError(t, err)
	defer answer.Body.Close()
	_, err = io.ReadAll(answer.Body)
	require.ErrorIs(t, err, io.ErrUnexpectedEOF)
}
