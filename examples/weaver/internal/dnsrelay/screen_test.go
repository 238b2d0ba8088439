package dnsrelay

import (
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
)

var testOverlay = Overlay{Domain: "weave.local.", TTL: time.Second, InRange: netip.MustParsePrefix("10.32.0.0/12").Contains}

// bridged is a container that is also in the bridge network 172.18.0.0/16.
type bridged struct{ kernel }

func (bridged) subnets() []netip.Prefix {
	return []netip.Prefix{netip.MustParsePrefix("172.18.0.2/16")}
}

func newTestRelay() *Relay { return &Relay{cfg: Config{Overlay: testOverlay}, kernel: bridged{}} }

// exchangeOf returns a query, and a response with a record in text form. An SOA record makes the response NXDOMAIN.
func exchangeOf(t testing.TB, r *Relay, name string, qtype uint16, text string) (*Query, []byte) {
	query := new(dns.Msg).SetQuestion(name, qtype)
	response := new(dns.Msg).SetReply(query)
	record, err := dns.NewRR(text)
	require.NoError(t, err)
	if _, denial := record.(*dns.SOA); denial {
		response.Rcode, response.Ns = dns.RcodeNameError, []dns.RR{record}
	} else if record != nil {
		response.Answer = []dns.RR{record}
	}
	rawQuery, err := query.Pack()
	require.NoError(t, err)
	rawResponse, err := response.Pack()
	require.NoError(t, err)
	return r.parse(rawQuery, "udp", netip.Addr{}), rawResponse
}

// screened describes the screened response by its code and the TTLs of its records.
func screened(t *testing.T, r *Relay, name string, qtype uint16, text string) string {
	q, response := exchangeOf(t, r, name, qtype, text)
	var m dns.Msg
	require.NoError(t, m.Unpack(q.Screen(response)))
	require.Equal(t, q.msg.Id, m.Id)
	description := dns.RcodeToString[m.Rcode]
	for _, record := range append(m.Answer, m.Ns...) {
		description += fmt.Sprint(" ", record.Header().Ttl)
	}
	return description
}

func TestScreen(t *testing.T) {
	for _, c := range []struct {
		name         string
		qtype        uint16
		record, want string
	}{
		{"web.", dns.TypeA, "web. 600 A 10.32.0.2", "NOERROR 1"},
		{"web.shop_default.", dns.TypeA, "web.shop_default. 600 A 10.32.0.2", "NOERROR 1"},
		{"2.0.32.10.in-addr.arpa.", dns.TypePTR, "2.0.32.10.in-addr.arpa. 600 PTR web.", "NOERROR 1"},
		{"nas.", dns.TypeA, "nas. 600 A 192.0.2.1", "NOERROR 1"},
		{"db.shop_default.", dns.TypeA, ". 86400 SOA a. b. 1 1 1 1 86400", "NXDOMAIN 1"},
		{"DB.Weave.Local.", dns.TypeA, "db.weave.local. 600 A 192.0.2.1", "NXDOMAIN"},
		{"db.weave.local.", dns.TypeAAAA, "db.weave.local. 600 AAAA 2001:db8::1", "NXDOMAIN"},
		{"cache.weave.local.", dns.TypeA, "cache.weave.local. 600 A 172.18.0.3", "NOERROR 1"},
		{"example.com.", dns.TypeA, "example.com. 600 A 192.0.2.1", "NOERROR 600"},
		{"com.", dns.TypeNS, "com. 600 NS a.example.", "NOERROR 600"},
	} {
		require.Equal(t, c.want, screened(t, newTestRelay(), c.name, c.qtype, c.record), c.name)
	}
}

func TestIsLocal(t *testing.T) {
	for record, want := range map[string]bool{"db. A 10.32.0.2": true, "db. A 172.18.0.3": true, "db. A 192.0.2.1": false, ". SOA a. b. 1 1 1 1 1": false, "": false} {
		q, response := exchangeOf(t, newTestRelay(), "db.", dns.TypeA, record)
		require.Equal(t, want, q.IsLocal(response), record)
	}
	q, response := exchangeOf(t, newTestRelay(), "db.", dns.TypeAAAA, "")
	require.True(t, q.IsLocal(response))
	require.False(t, q.IsLocal(nil))
}

func TestClaims(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestRelay()
		namesake := func() string { return screened(t, r, "db.", dns.TypeA, "db. 600 A 192.0.2.1") }
		q, _ := exchangeOf(t, r, "DB.", dns.TypeA, "")
		for i := range 3 * maxClaims { // a name in use outlasts the names of a wildcard
			r.claims.add(fmt.Sprint(i))
			if i%100 == 0 {
				q.Claim()
			}
			time.Sleep(time.Millisecond)
		}
		require.LessOrEqual(t, len(r.claims.last), maxClaims)
		time.Sleep(claimTime - time.Second)
		require.Equal(t, "NXDOMAIN", namesake())
		time.Sleep(time.Second)
		require.Equal(t, "NOERROR 1", namesake())
	})
}

func FuzzScreen(f *testing.F) {
	for _, record := range []string{"db. A 192.0.2.1", "db. A 10.32.0.2", "db. CNAME a.", ". SOA a. b. 1 1 1 1 1"} {
		q, response := exchangeOf(f, newTestRelay(), "db.weave.local.", dns.TypeA, record)
		f.Add(q.Raw, response)
	}
	f.Fuzz(func(t *testing.T, query, response []byte) {
		q := newTestRelay().parse(query, "udp", netip.Addr{})
		if q == nil {
			return
		}
		q.IsLocal(response)
		var m dns.Msg
		if m.Unpack(q.Screen(response)) == nil && q.InDomain() && m.IsTsig() == nil {
			require.False(t, q.relay.anyOutside(addresses(m.Answer)))
		}
	})
}

func FuzzReversed(f *testing.F) {
	f.Add("1.0.32.10.in-addr.arpa.", []byte{10, 32, 0, 1})
	f.Add("ip6.arpa", netip.MustParseAddr("fd00::1").AsSlice())
	f.Fuzz(func(t *testing.T, name string, bytes []byte) {
		reversed(name)
		if addr, ok := netip.AddrFromSlice(bytes); ok {
			name, err := dns.ReverseAddr(addr.String())
			require.NoError(t, err)
			require.Equal(t, addr.Unmap(), reversed(name))
		}
	})
}
