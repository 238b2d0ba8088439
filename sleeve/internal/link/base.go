// Package link contains the code that the links of sleeve and sleeve2 share: the link states, the
// batching of received frames, the handling of frames that exceed the MTU, and the counters.
//
// A link consists of two parts. Its state machine uses no sockets or clocks, and only returns
// actions. A type that embeds Base executes those actions.
package link

import (
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/ratelimit"
	"github.com/overweave/overweave/internal/link/runner"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/sleeve/internal/fq"
	"github.com/overweave/overweave/sleeve/internal/udp"
)

// The rate limit for ICMP "too big" errors: a burst of icmpBurst, then one per icmpInterval.
const (
	icmpInterval = 10 * time.Millisecond
	icmpBurst    = 50
)

// Base is the part of a link that does not depend on the protocol.
type Base struct {
	// These fields do not change after Init.
	Params overlay.Params
	Local  *Local
	Source netip.Addr // source address of datagrams; zero: the routing table decides
	Log    *slog.Logger
	// PathTooSmall is called for each datagram that is longer than the path MTU. It is set before the link is used.
	PathTooSmall func()
	// SourceRefused is called when the system refuses a source address. It may be nil.
	SourceRefused func(netip.Addr)

	source fq.Source // of the received frames that wait in a Backlog
	paced  fq.Source // of the frames that wait in the Pacer

	counters
	runner.Runner

	icmpMu sync.Mutex
	icmp   ratelimit.Limiter // guarded by icmpMu
}

// Init prepares a Base for a link of the named overlay.
func (l *Base) Init(local *Local, p overlay.Params, name string) {
	p.RemoteAddr = netip.AddrPortFrom(udp.Canonical(p.RemoteAddr.Addr()), p.RemoteAddr.Port())
	l.Params, l.Local = p, local
	l.Log = local.Log.With("peer", p.Remote.String(), "overlay", name)
	if local.Conn.LocalAddr().Addr().IsUnspecified() {
		l.Source = udp.Canonical(p.Local.Addr())
	}
	l.source = fq.Source{Forward: l.receiveQueued, Counters: &l.queued}
	l.Runner.Init()
	l.icmp = ratelimit.Limiter{Interval: icmpInterval, Burst: icmpBurst}
}

// Start is like [runner.Start]. It also logs a warning if the overlay's Run is not called soon, because
// the link receives nothing until then.
func Start[A any](l *Base, tick func(now time.Time, buf []A) ([]A, time.Time), do func(A)) {
	l.Local.Run.Expect(func(err error) { l.Local.Log.Warn("sleeve is not running", "err", err) })
	runner.Start(&l.Runner, tick, do)
}

// FillStatus adds the counters and offloads to st. If the overlay is not running, it also replaces
// the Reason that the caller took from the state machine.
func (l *Base) FillStatus(st *overlay.LinkStatus) {
	if err := l.Local.Run.Check(); err != nil {
		st.Reason = fmt.Sprintf("sleeve: %v", err)
	}
	st.Offloads = l.Local.ReportOffloads()
	l.counters.fillStatus(st)
}

// allowICMP reports whether another ICMP error may be sent now.
func (l *Base) allowICMP(now time.Time) bool {
	l.icmpMu.Lock()
	defer l.icmpMu.Unlock()
	return l.icmp.Allow(now)
}
