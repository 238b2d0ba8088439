package dial

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/mesh/internal/reason"
)

// attemptDelay is the head start of each address over the next (RFC 8305, section 5).
const attemptDelay = 250 * time.Millisecond

// interleave alternates between the address families, starting with the family of the first
// address (RFC 8305, section 4). Within a family it keeps the resolver's order (RFC 6724).
func interleave(addrs []netip.Addr) []netip.Addr {
	var first, second, out []netip.Addr
	for _, a := range addrs {
		if a.Is4() == addrs[0].Is4() {
			first = append(first, a)
		} else {
			second = append(second, a)
		}
	}
	for len(first) > 0 && len(second) > 0 {
		out = append(out, first[0], second[0])
		first, second = first[1:], second[1:]
	}
	return slices.Concat(out, first, second)
}

// race returns the first connection that connect opens to one of addrs, which must not be empty. It
// starts the next attempt after attemptDelay, or as soon as an attempt fails. When it returns, the
// other attempts have ended and their connections are closed.
func race(ctx context.Context, addrs []netip.Addr, connect func(context.Context, netip.Addr) (net.Conn, error)) (net.Conn, error) {
	type result struct {
		index int
		conn  net.Conn
		err   error
	}
	results := make(chan result, len(addrs))
	ctx, cancel := context.WithCancel(ctx)
	var attempts sync.WaitGroup
	defer func() {
		cancel()
		attempts.Wait()
		close(results)
		for r := range results {
			if r.err == nil {
				_ = r.conn.Close()
			}
		}
	}()
	errs := make([]error, len(addrs))
	for started, failed := 0, 0; failed < len(addrs); {
		var next <-chan time.Time
		if i := started; i < len(addrs) {
			attempts.Go(func() {
				conn, err := connect(ctx, addrs[i])
				results <- result{i, conn, err}
			})
			started, next = started+1, time.After(attemptDelay)
		}
		select {
		case <-next:
		case r := <-results:
			if r.err == nil {
				return r.conn, nil
			}
			errs[r.index] = r.err
			failed++
		}
	}
	return nil, reason.Join(errs)
}
