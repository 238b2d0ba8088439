package dnsserver

import (
	"errors"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/dns/screen"
)

func TestScreen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var admitted []netip.Addr
		var lifetime time.Duration
		var refusal error
		learn := func(records []screen.Record) error {
			admitted, lifetime = nil, 0
			for _, r := range records {
				admitted = append(admitted, r.Addr)
				lifetime = max(lifetime, r.TTL)
			}
			return refusal
		}
		r := newCacheRig(t, Config{Screen: func(q screen.Query) screen.Verdict {
			if q.Client == clientB {
				return screen.Verdict{}
			}
			return screen.Verdict{Denied: q.Name != "www.example.com.", Restricted: true, Learn: learn}
		}})
		r.respond = func(_ netip.AddrPort, query, m *dns.Msg) {
			m.Answer = records(query.Question[0].Name+" 300 CNAME cdn.", "cdn. 30 A 192.0.2.1", "cdn. 40 A 192.0.2.2")
			m.Extra = records("ns. 300 A 192.0.2.3")
		}
		want := []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")}
		require.True(t, r.forwards(question("WWW.example.com.", dns.TypeA)))
		require.Equal(t, want, admitted)
		require.Equal(t, 30*time.Second, lifetime)

		admitted = nil
		time.Sleep(10 * time.Second)
		require.False(t, r.forwards(www()))
		require.ElementsMatch(t, want, admitted, "a cached response is admitted too")
		require.Equal(t, 20*time.Second, lifetime)
		answer := r.ask(www()).Answer
		require.Len(t, answer, 2)
		for _, rr := range answer {
			require.Equal(t, "www.example.com.\t20\tIN\tA\t", rr.Header().String(), "the client must not need the alias")
		}

		refusal = errors.New("the firewall is broken")
		response := r.ask(www())
		require.Equal(t, dns.RcodeServerFailure, response.Rcode)
		require.Empty(t, response.Answer)

		secret := question("secret.example.com.", dns.TypeA)
		require.False(t, r.forwards(secret))
		r.client = clientB
		require.True(t, r.forwards(secret))
		r.client = clientA
		response = r.ask(secret)
		require.Equal(t, dns.RcodeNameError, response.Rcode, "not even from the cache")
		require.Len(t, response.Ns, 1)
		require.Equal(t, "example.com.\t0\tIN\tSOA\t", response.Ns[0].Header().String(), "the client must not cache a denial")
		require.EqualValues(t, 2, r.Status().Restricted)
	})
}
