package wiring

import (
	"context"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/odp"
	"github.com/overweave/overweave/odp/odptest"
)

// slowSocket takes a second for each request, and loses requests while silent is set.
type slowSocket struct {
	odp.Socket
	silent *bool
}

func (s slowSocket) Send(b []byte) error {
	if time.Sleep(time.Second); *s.silent {
		return nil
	}
	return s.Socket.Send(b)
}

// TestDatapathTimeout checks that the limit of five seconds applies to each request, not to their sum.
func TestDatapathTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kernel, silent := odptest.New(), false
		dial := func(o odp.SocketOptions) (odp.Socket, error) {
			s, err := kernel.Dial(o)
			return slowSocket{s, &silent}, err
		}
		require.NoError(t, withConn(odp.Config{Dial: dial}, func(ctx context.Context, conn *odp.Conn) error {
			for range 10 {
				_, err := conn.Datapath(ctx, "missing")
				require.ErrorIs(t, err, os.ErrNotExist)
			}
			silent = true
			began := time.Now()
			_, err := conn.Datapath(ctx, "missing")
			require.Error(t, err)
			require.Equal(t, 5*time.Second, time.Since(began))
			return nil
		}))
	})
}
