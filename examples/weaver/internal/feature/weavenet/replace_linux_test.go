package weavenet

import (
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/examples/weaver/internal/core"
)

// TestEndNoticesTheKill checks that the daemon continues as soon as a killed Weave Net has released its data
// file and its port. The host's containers are cut off during this time.
func TestEndNoticesTheKill(t *testing.T) {
	dir := t.TempDir()
	data, err := os.Create(filepath.Join(dir, "weavedata.db"))
	require.NoError(t, err)
	defer data.Close()
	require.NoError(t, unix.Flock(int(data.Fd()), unix.LOCK_EX))

	port, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer port.Close()

	synctest.Test(t, func(t *testing.T) {
		const killed, released = time.Minute + time.Millisecond, time.Minute + 50*time.Millisecond
		began := time.Now()
		time.AfterFunc(killed, func() { _ = data.Close() })
		time.AfterFunc(released, func() { _ = port.Close() })

		daemon := core.Config{Log: slog.New(slog.DiscardHandler)}
		require.NoError(t, end(t.Context(), daemon, "unix://"+filepath.Join(dir, "no-docker.sock"), data.Name()))
		require.WithinRange(t, time.Now(), began.Add(killed), began.Add(killed+10*time.Millisecond))

		awaitPorts(t.Context(), core.Port{Protocol: "tcp", Address: port.Addr().String()})
		require.WithinRange(t, time.Now(), began.Add(released), began.Add(released+10*time.Millisecond))
	})
}
