package dial

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/overweave/overweave/internal/base/sockerr"
	"github.com/overweave/overweave/mesh/internal/reason"
)

// A partition that outlasts the connections' timeout would normally heal only at the next retry, up to
// half a minute later. The smaller side of a partition therefore dials a few targets without pause.
// The larger side does not, so that a single dead host is not flooded with SYNs by the whole cluster.
const (
	eagerTargets  = 2                      // dialled without pause at the same time
	eagerInterval = 200 * time.Millisecond // between SYNs to one target; the kernel waits 1, 2, 4 s
	eagerTimeout  = 2 * time.Second        // of each of them
	eagerWindow   = time.Hour              // after which a lost neighbour no longer indicates a partition
)

// partitioned reports whether more neighbours have recently been cut off than remain.
func (p *Planner) partitioned(now time.Time) bool {
	cutOff := 0
	for _, m := range p.book {
		if m.cutOff && now.Sub(m.Lost) < eagerWindow && !p.topo.Graph().Reaches(m.Name) {
			cutOff++
		}
	}
	return cutOff > len(p.conns)
}

// spareEager returns how many more targets may be dialled eagerly.
func (d *targetSet) spareEager() int {
	spare := eagerTargets
	for _, t := range d.targets {
		if t.eager && t.state == targetAttempting {
			spare--
		}
	}
	return spare
}

// noResponse reports whether err means that nothing came back from the host. A host that refuses a
// connection is reachable, and the ordinary backoff applies to it.
func noResponse(err error) bool {
	for _, silent := range []error{
		reason.ErrSilence, context.DeadlineExceeded, os.ErrDeadlineExceeded, syscall.ETIMEDOUT, syscall.EHOSTUNREACH, syscall.ENETUNREACH,
	} {
		if errors.Is(sockerr.Portable(err), silent) {
			return true
		}
	}
	return false
}

// dialEagerly starts a new attempt every eagerInterval until the host responds or ctx is done.
func (d *Dialer) dialEagerly(ctx context.Context, to netip.AddrPort) (net.Conn, error) {
	type result struct {
		conn net.Conn
		err  error
	}
	var attempts sync.WaitGroup
	defer attempts.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan result)
	attempt := func() {
		limited, cancel := context.WithTimeout(ctx, eagerTimeout)
		defer cancel()
		conn, err := d.Network.Dial(limited, d.From, to)
		select {
		case results <- result{conn, err}:
		case <-ctx.Done():
			if err == nil {
				_ = conn.Close()
			}
		}
	}
	tick := time.NewTicker(eagerInterval)
	defer tick.Stop()
	attempts.Go(attempt)
	for last := error(os.ErrDeadlineExceeded); ; {
		select {
		case r := <-results:
			if !noResponse(r.err) {
				return r.conn, r.err
			}
			last = r.err
		case <-tick.C:
			attempts.Go(attempt)
		case <-ctx.Done():
			return nil, last
		}
	}
}
