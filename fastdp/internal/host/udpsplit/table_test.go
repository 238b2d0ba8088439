package udpsplit

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// A rig is a running table whose kernel gives the same answer for every address.
type rig struct {
	*Table
	answer  atomic.Bool
	lookups atomic.Int64
	changes chan struct{}
}

func newRig(t *testing.T) *rig {
	r := &rig{changes: make(chan struct{})}
	r.answer.Store(true)
	r.Table = newTable(r, slog.New(slog.DiscardHandler))

	go r.Run(t.Context())
	return r
}

func (r *rig) prepare(MAC) (bool, error) {
	r.lookups.Add(1)
	return r.answer.Load(), nil
}

func (r *rig) watch() (func(context.Context), error) {
	return func(ctx context.Context) {
		select {
		case <-r.changes:
		case <-ctx.Done():
		}
	}, nil
}

// learn asks about an address, and returns the answer after the table has had time to look it up.
func (r *rig) learn(mac MAC) bool {
	r.Splits(mac)
	synctest.Wait()
	return r.Splits(mac)
}

func TestResultsAreCached(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		require.False(t, r.Splits(MAC{1}), "nothing is known yet")
		require.True(t, r.learn(MAC{1}))

		r.answer.Store(false)
		require.False(t, r.learn(MAC{2}))
		require.False(t, r.learn(MAC{2}))
		require.True(t, r.learn(MAC{1}))

		time.Sleep(time.Hour)
		require.EqualValues(t, 2, r.lookups.Load(), "one lookup for each address, and none without bursts")
	})
}

func TestResultsEnd(t *testing.T) {
	for name, end := range map[string]func(*rig){
		"time passes":      func(*rig) { time.Sleep(lifetime) },
		"a device changes": func(r *rig) { r.changes <- struct{}{} },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newRig(t)
				require.True(t, r.learn(MAC{1}))
				require.True(t, r.learn(MAC{2}))

				r.answer.Store(false)
				end(r)
				synctest.Wait()
				require.False(t, r.Splits(MAC{2}))

				time.Sleep(settleTime)
				synctest.Wait()
				require.False(t, r.learn(MAC{1}))
			})
		})
	}
}

func TestLookupsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		for i := range 4 * maxEntries {
			r.learn(MAC{byte(i >> 8), byte(i)})
		}
		require.EqualValues(t, maxEntries, r.lookups.Load())

		time.Sleep(lifetime)
		synctest.Wait()
		require.True(t, r.learn(MAC{9}))
	})
}
