//go:build unix

package fdkeeper

import (
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

func serve(t *testing.T, h http.Handler) (socket string) {
	socket = filepath.Join(labtest.TempDir(t), "sock")
	l, err := net.Listen("unix", socket)
	require.NoError(t, err)
	server := &http.Server{Handler: h}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { server.Close() })
	return socket
}

// deposit leaves the only writing end of a pipe with the helper.
func deposit(t *testing.T, socket string) (reader *os.File, conn io.Closer) {
	reader, writer, err := os.Pipe()
	require.NoError(t, err)
	t.Cleanup(func() { reader.Close() })
	defer writer.Close()
	require.NoError(t, reader.SetReadDeadline(time.Now().Add(time.Minute)))
	conn, err = Deposit(socket, writer)
	require.NoError(t, err)
	return reader, conn
}

func fetch(t *testing.T, socket string) *os.File {
	file, err := Fetch(socket)
	require.NoError(t, err)
	return file
}

func TestKeep(t *testing.T) {
	socket := serve(t, Handler(t.Context(), http.NotFoundHandler()))
	require.Nil(t, fetch(t, socket))
	first, conn := deposit(t, socket)
	require.NoError(t, conn.Close())
	var kept *os.File
	require.Eventually(t, func() bool {
		kept, _ = Fetch(socket)
		return kept != nil
	}, time.Minute, time.Millisecond)
	_, err := kept.WriteString("kept")
	require.NoError(t, err)
	require.NoError(t, kept.Close())

	_, conn = deposit(t, socket)
	defer conn.Close()
	text, err := io.ReadAll(first) // ends when the helper has replaced the file
	require.NoError(t, err)
	require.Equal(t, "kept", string(text))
}

func TestExpiry(t *testing.T) {
	socket := serve(t, &keeper{ctx: t.Context()})
	reader, conn := deposit(t, socket)
	require.NoError(t, conn.Close())
	_, err := io.ReadAll(reader)
	require.NoError(t, err)
	require.Nil(t, fetch(t, socket))
}

// TestOtherHelper uses a helper that keeps no files.
func TestOtherHelper(t *testing.T) {
	socket := serve(t, http.NotFoundHandler())
	_, err := Fetch(socket)
	require.ErrorContains(t, err, "keeps no files")
	_, err = Deposit(socket, os.Stdin)
	require.ErrorContains(t, err, "keeps no files")
}
