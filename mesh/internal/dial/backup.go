package dial

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// backupDelay is the head start of the preferred uplink. A backup uplink may be metered, so one lost SYN,
// which the kernel repeats after a second, must not move a connection there.
const backupDelay = 2 * time.Second

// An outcome is the result of dialling through one uplink.
type outcome struct {
	conn   net.Conn
	backup bool
	err    error
}

// DialWithBackups is like Dial. If the target does not respond, it also dials from the source addresses that
// backups returns, and reports whether the connection uses such an address. The error is always the error of
// the preferred uplink, because a private address can belong to another host on a backup uplink.
func (d *Dialer) DialWithBackups(ctx context.Context, t Target, backups func(to netip.Addr) []netip.Addr) (conn net.Conn, backup bool, err error) {
	var attempts sync.WaitGroup
	defer attempts.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	outcomes, pending := make(chan outcome), 0
	start := func(backup bool, dial func() (net.Conn, error)) {
		pending++
		attempts.Go(func() {
			conn, err := dial()
			select {
			case outcomes <- outcome{conn, backup, err}:
			case <-ctx.Done():
				if err == nil {
					_ = conn.Close()
				}
			}
		})
	}

	// The backups share the deadline of the first attempt, so that they do not delay the next retry.
	limited, cancelLimited := context.WithTimeout(ctx, ConnectTimeout)
	defer cancelLimited()
	startBackups := sync.OnceFunc(func() {
		to := t.endpoint.addrPort(d.Port)
		for _, from := range backups(to.Addr()) {
			start(true, func() (net.Conn, error) { return d.Network.Dial(limited, from, to) })
		}
	})

	headStart := time.NewTimer(backupDelay)
	defer headStart.Stop()
	start(false, func() (net.Conn, error) { return d.Dial(ctx, t) })

	for pending > 0 {
		select {
		case <-ctx.Done():
			return nil, false, ctx.Err()
		case <-headStart.C:
			startBackups()
		case o := <-outcomes:
			pending--
			switch {
			case o.err == nil:
				return o.conn, o.backup, nil
			case o.backup:
			case noResponse(o.err):
				err = o.err
				startBackups()
			default: // the host has refused, so the preferred uplink works
				return nil, false, o.err
			}
		}
	}
	return nil, false, err
}

// Return is like Replacement, for a connection that works but uses a backup uplink. The target is dialled
// only through the preferred uplink, its failures are not reported, and no other peer is accepted there.
func Return(name peer.Name, addr netip.AddrPort) Target {
	t := Replacement(addr)
	t.Publisher = name
	return t
}
