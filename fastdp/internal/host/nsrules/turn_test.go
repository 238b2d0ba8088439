package nsrules

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/namespace"
)

func TestFirstUpdatesTakeTurns(t *testing.T) {
	const count, start = 10, time.Minute // Run is called at start
	for name, c := range map[string]struct {
		each, total time.Duration
		need        func(*Engine, []Client)
	}{
		"quick": {each: time.Millisecond, total: start + count*time.Millisecond + (count-1)*turnPause},
		"slow":  {each: time.Second, total: start + time.Second + (count-1)*maxTurn},
		"awaited": {each: time.Millisecond, total: time.Millisecond, need: func(e *Engine, _ []Client) {
			require.NoError(t, e.WaitAll(context.Background()))
		}},
		"changed": {each: time.Millisecond, total: time.Millisecond, need: func(e *Engine, clients []Client) {
			for i := range clients {
				clients[i].KeepServices = true
			}
			e.Set(clients)
		}},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			var total atomic.Int64
			e := &Engine{TakeTurns: true, open: func(namespace.Ref) (*namespace.Handle, error) {
				time.Sleep(c.each)
				total.Store(int64(time.Since(began)))
				return nil, namespace.ErrNotFound
			}}
			defer e.Close()
			var clients []Client
			for inode := range uint64(count) {
				clients = append(clients, Client{Namespace: namespace.Ref{Path: "/netns", Identity: namespace.Identity{Inode: inode + 1}}})
			}
			e.Set(clients)
			synctest.Wait()
			if c.need != nil {
				c.need(e, clients)
			}
			time.Sleep(start)
			e.passTurn()
			time.Sleep(time.Minute)
			require.Equal(t, c.total, time.Duration(total.Load()), name)
		})
	}
}
