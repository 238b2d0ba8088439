package stationtest_test

import (
	"context"
	"io"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/sleeve/station"
	"github.com/overweave/overweave/sleeve/station/stationtest"
)

func TestCutAndHeal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := stationtest.NewNetwork(5 * time.Millisecond)
		join := func(host string, peers ...string) *station.Node {
			n, err := network.Join(t.Context(), host, station.Config{Peers: peers, Password: "secret"})
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, n.Close()) })
			return n
		}
		db, _, web := join("db"), join("relay", "db"), join("web", "db", "relay")
		l, err := db.Listen("tcp", ":7")
		require.NoError(t, err)
		c, err := web.Dial("tcp", "db:7")
		require.NoError(t, err)
		server, err := l.Accept()
		require.NoError(t, err)
		go func() { _, _ = io.Copy(server, server) }()
		read := func(timeout time.Duration) error {
			require.NoError(t, c.SetReadDeadline(time.Now().Add(timeout)))
			_, err := c.Read(make([]byte, 1))
			return err
		}
		echo := func() error {
			_, err := c.Write([]byte("x"))
			require.NoError(t, err)
			return read(10 * time.Second)
		}
		time.Sleep(time.Minute)
		start := time.Now()
		require.NoError(t, echo())
		require.InDelta(t, 10*time.Millisecond, time.Since(start), float64(time.Millisecond))

		network.Cut("web", "db")
		require.NoError(t, echo(), "through the relay")
		network.Cut("web", "relay")
		require.ErrorIs(t, echo(), os.ErrDeadlineExceeded)
		network.Heal("web", "db")
		require.NoError(t, read(time.Minute))
	})
}

func TestJoin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		network := stationtest.NewNetwork(time.Millisecond)
		first, err := network.Join(ctx, "a", station.Config{Listen: ":7000"})
		require.NoError(t, err)
		defer first.Close()
		for _, name := range []string{"one", "two"} {
			n, err := network.Join(ctx, "b", station.Config{Hostname: name, Peers: []string{"a:7000"}})
			require.NoError(t, err)
			defer n.Close()
		}
		_, err = network.Join(ctx, "a", station.Config{Listen: ":7000"})
		require.ErrorContains(t, err, "in use")
		_, err = network.Join(ctx, "c", station.Config{Peers: []string{"a:7000"}, Password: "wrong"})
		require.ErrorIs(t, err, mesh.ErrPassword)
		_, err = network.Join(ctx, "c", station.Config{Peers: []string{"nowhere"}})
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}
