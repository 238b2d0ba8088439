package gate

import (
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// leaksDuring reports whether any packet of a flow gets through while it is sent without a pause.
func (f flow) leaksDuring(action func()) bool {
	frame := slices.Concat(f.server.MAC, f.client.MAC, udp(f.from, f.to))
	f.server.received(nil)

	var done atomic.Bool
	var sending sync.WaitGroup
	started := make(chan struct{})
	sending.Go(func() {
		close(started)
		for !done.Load() {
			_, _ = unix.Write(f.client.tap, frame)
		}
	})
	stop := func() {
		done.Store(true)
		sending.Wait()
	}
	defer stop()

	<-started
	action()
	stop()
	return f.server.received(frame)
}

// The kernel removes the base chains of a deleted table one by one, while the remaining chains still run.
// Recent kernels disable their verdict maps first, so "make test-qemu" also runs this test on Linux 5.10.
func TestNoPacketGetsInDuringFlush(t *testing.T) {
	labtest.Heavy(t)
	if _, stock := lab.SelectedKernel(); stock && !labtest.RequireKernel(t, lab.GuestKernel) {
		return
	}

	forEachKind(t, func(t *testing.T, r *rig, s *testSource) {
		requireSeal(t, s.cfg.Kind)
		s.restrict(r.a, inbound)

		flush := func() {
			var conn nftables.Conn
			conn.FlushRuleset()
			require.NoError(t, conn.Flush())
		}
		for range 3 {
			r.requireOpen()
			denied := r.flow(r.b, r.a, deniedPort)
			require.False(t, denied.leaksDuring(func() { s.deleteTables(inetTable) }), "the inet table")
			require.False(t, denied.leaksDuring(func() { s.deleteTables(bridgeTable) }), "the bridge table")
			require.False(t, denied.leaksDuring(r.repair), "the repair")

			r.requireOpen()
			require.False(t, r.flow(r.b, r.a, deniedPort).leaksDuring(flush), "all tables")
			r.repair()
		}
	})
}
