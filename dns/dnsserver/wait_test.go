package dnsserver

import (
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	names "github.com/overweave/overweave/dns"
)

// loadingZone is a zone that the test declares ready.
type loadingZone struct {
	*names.Table
	ready atomic.Bool
}

func (z *loadingZone) Ready() bool { return z.ready.Load() }

func TestQueriesWaitForLoadingZone(t *testing.T) {
	const delay = time.Second
	arrives := func(z *loadingZone) { _ = z.Register("late.weave.local", "c", netip.MustParseAddr("10.32.0.9")) }
	completes := func(z *loadingZone) { z.ready.Store(true) }
	nothing := func(*loadingZone) {}
	sockets := listenLoopback(t)
	for _, test := range []struct {
		name           string
		qtype          uint16
		event          func(*loadingZone) // happens after delay
		wait           time.Duration
		rcode, records int
	}{
		{"one.weave.local.", dns.TypeA, nothing, 0, dns.RcodeSuccess, 1},
		{"one.weave.local.", dns.TypeAAAA, nothing, 0, dns.RcodeSuccess, 0},
		{"weave.local.", dns.TypeSOA, nothing, 0, dns.RcodeSuccess, 1},
		{"late.weave.local.", dns.TypeA, arrives, delay, dns.RcodeSuccess, 1},
		{"late.", dns.TypeA, arrives, delay, dns.RcodeSuccess, 1},
		{"9.0.32.10.in-addr.arpa.", dns.TypePTR, arrives, delay, dns.RcodeSuccess, 1},
		{"late.weave.local.", dns.TypeA, completes, delay, dns.RcodeNameError, 0},
		{"zone.weave.local.", dns.TypeA, completes, delay, dns.RcodeSuccess, 0}, // it has only names below it so far
		{"late.weave.local.", dns.TypeA, nothing, maxZoneWait, dns.RcodeServerFailure, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			zone := &loadingZone{Table: newZone(t)}
			s := newServer(t, Config{Sockets: sockets, Zone: zone, Ranges: []netip.Prefix{netip.MustParsePrefix("10.32.0.0/12")}})
			defer time.AfterFunc(delay, func() { test.event(zone) }).Stop()
			raw, err := question(test.name, test.qtype).Pack()
			require.NoError(t, err)
			began := time.Now()
			var response dns.Msg
			require.NoError(t, response.Unpack(s.query(t.Context(), raw, "tcp", clientA)))
			require.Equal(t, test.rcode, response.Rcode, test.name)
			require.Len(t, response.Answer, test.records, test.name)
			require.InDelta(t, test.wait, time.Since(began), float64(maxZonePoll), test.name)
		})
	}
}

// TestWaitingQueryDelaysNoOther checks that a query that waits takes neither the socket nor the client's quota for
// outside names.
func TestWaitingQueryDelaysNoOther(t *testing.T) {
	zone := &loadingZone{Table: newZone(t)}
	upstream := newUpstream(t, "127.0.0.1:0", saying(dns.RcodeRefused, ""))
	s := start(t, Config{Zone: zone, MaxForwards: 1, Upstreams: upstreams(upstream.addr)})
	conn, err := dns.Dial("udp", s.sockets.Addr().String())
	require.NoError(t, err)
	defer conn.Close()
	require.NoError(t, conn.SetDeadline(time.Now().Add(patience)))
	request := func(name string) {
		require.NoError(t, conn.WriteMsg(question(name, dns.TypeA)))
	}
	receive := func(name string, rcode int) {
		response, err := conn.ReadMsg()
		require.NoError(t, err)
		require.Equal(t, name, response.Question[0].Name)
		require.Equal(t, rcode, response.Rcode)
	}
	request("late.weave.local.")
	request("example.com.")
	receive("example.com.", dns.RcodeRefused)
	require.NoError(t, zone.Register("late.weave.local", "c", netip.MustParseAddr("10.32.0.9")))
	receive("late.weave.local.", dns.RcodeSuccess)
}

func TestTableWithoutBusAnswersAtOnce(t *testing.T) {
	sockets := listenLoopback(t)
	synctest.Test(t, func(t *testing.T) {
		table, err := names.New(names.Config{})
		require.NoError(t, err)
		s := newServer(t, Config{Sockets: sockets, Zone: table})

		began := time.Now()
		require.Equal(t, dns.RcodeNameError, replyTo(t, s, "127.0.0.1", "missing.weave.local.", dns.TypeA).Rcode)
		require.Zero(t, time.Since(began))
	})
}
