package dial

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// records is a network in which the last byte of an address selects its behaviour: 1 accepts, 2
// refuses, 3 accepts just as the attempt is canceled, and any other value is silent.
type records struct {
	addrs string
	start time.Time

	mu     sync.Mutex
	dialed []string
	open   int
}

type countedConn struct {
	net.Conn
	r *records
}

func (c countedConn) Close() error { c.r.open--; return nil }

func (r *records) Resolve(context.Context, string) (addrs []netip.Addr, _ error) {
	for a := range strings.FieldsSeq(r.addrs) {
		addrs = append(addrs, netip.MustParseAddr(a))
	}
	return addrs, nil
}

func (r *records) Dial(ctx context.Context, _ netip.Addr, to netip.AddrPort) (net.Conn, error) {
	r.mu.Lock()
	r.dialed = append(r.dialed, fmt.Sprint(to.Addr(), "@", time.Since(r.start)))
	r.mu.Unlock()
	kind := to.Addr().As16()[15]
	if kind == 2 {
		return nil, syscall.ECONNREFUSED
	}
	if kind != 1 {
		if <-ctx.Done(); kind != 3 {
			return nil, ctx.Err()
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.open++
	return countedConn{r: r}, nil
}

func TestDialRacesAddresses(t *testing.T) {
	for _, tc := range []struct {
		name, addrs, dialed string
		took                time.Duration
		fails               bool
	}{
		{"the first works", "fd00::1 10.0.0.1", "fd00::1@0s", 0, false},
		{"two dead records", "10.0.0.8 10.0.0.9 10.0.0.1", "10.0.0.8@0s 10.0.0.9@250ms 10.0.0.1@500ms", 2 * attemptDelay, false},
		{"a dead family", strings.Repeat("fd00::9 ", 20) + "::ffff:10.0.0.1", "fd00::9@0s 10.0.0.1@250ms", attemptDelay, false},
		{"a refusal", "10.0.0.2 10.0.0.1", "10.0.0.2@0s 10.0.0.1@0s", 0, false},
		{"a late success", "10.0.0.3 10.0.0.1", "10.0.0.3@0s 10.0.0.1@250ms", attemptDelay, false},
		{"all fail", "10.0.0.9 fd00::2 fd00::9", "10.0.0.9@0s fd00::2@250ms fd00::9@250ms", ConnectTimeout + attemptDelay, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := &records{addrs: tc.addrs, start: time.Now()}
				d := Dialer{Network: r, Port: 6783, Resolved: func(_ string, a []netip.Addr) []netip.Addr { return a }}
				conn, err := d.Dial(t.Context(), Target{endpoint: endpoint{host: "peers.test"}})
				require.Equal(t, tc.dialed, strings.Join(r.dialed, " "))
				require.Equal(t, tc.took, time.Since(r.start))
				if tc.fails {
					require.ErrorIs(t, err, syscall.ECONNREFUSED)
					require.ErrorIs(t, err, context.DeadlineExceeded)
				} else {
					require.NoError(t, err)
					require.NoError(t, conn.Close())
				}
				require.Zero(t, r.open)
			})
		})
	}
}

func TestBracketsWithoutPort(t *testing.T) {
	e, err := parseTarget("[fd00::1]")
	require.NoError(t, err)
	require.Equal(t, netip.MustParseAddr("fd00::1"), e.addr)
	require.Zero(t, e.port)
}
