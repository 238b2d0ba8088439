package nodetest_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodetest"
)

// TestChecksAreIndependent checks that a workload whose check hangs, and another whose check fails, delay neither
// the checks of other workloads nor the withdrawal of their names.
func TestChecksAreIndependent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var healthy, failed atomic.Int32
		var mended atomic.Bool
		check := func(ctx context.Context, w node.Workload) error {
			switch {
			case w.ID == "hangs":
				<-ctx.Done()
			case w.ID == "fails" && !mended.Load():
				failed.Add(1)
				return errors.New("check failed")
			case w.ID == "healthy":
				healthy.Add(1)
			}
			return nil
		}
		s := &suite{T: t, subject: fake{nodetest.NewNetwork(t, 0).Host("a")}}
		s.config = node.Config{Password: "secret", Setup: func(n *node.Node) error { n.Hook(node.Hooks{Check: check}); return nil }}
		s.join()
		s.attach(node.Request{ID: "fails"})
		s.attach(node.Request{ID: "hangs"})
		client := s.attach(node.Request{ID: "healthy"})
		netns, remove := s.netNS("db")
		s.attach(node.Request{NetNS: netns, Names: []string{"db"}})
		time.Sleep(time.Minute)
		reported := func() bool {
			return slices.ContainsFunc(s.node.Status().Problems, func(p string) bool { return strings.Contains(p, "check failed") })
		}
		require.True(t, reported())

		checks, failures := healthy.Load(), failed.Load()
		remove()
		synctest.Wait()
		require.Empty(t, s.Resolve(client, "db"))
		for _, w := range s.node.Workloads() { // this counts as a change of each port
			if !w.Unplugged {
				s.attach(node.Request{ID: w.ID, NetNS: w.NetNS})
			}
		}
		synctest.Wait()
		require.Greater(t, healthy.Load(), checks)
		require.Equal(t, failures, failed.Load(), "only the failing check backs off")

		mended.Store(true)
		time.Sleep(6 * time.Second)
		require.False(t, reported())
	})
}
