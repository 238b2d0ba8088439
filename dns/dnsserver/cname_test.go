package dnsserver

import (
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/dns/screen"
)

// newAliasZone returns a zone with aliases. The name "hopN" is N aliases away from "one".
func newAliasZone(t testing.TB) recordZone {
	zone := newRecordZone(t)
	aliases := map[string]string{
		"hop1": "one.weave.local", "db.eu": "one.weave.local", "two": "one.weave.local", "srv": "_http._tcp.weave.local",
		"dangling": "no.weave.local", "ping": "pong.weave.local", "pong": "ping.weave.local", "ptr": "2.0.32.10.in-addr.arpa",
		"out": "www.example.com", "far": "out.weave.local", "tld": "one.",
	}
	for i := 2; i <= maxAliases+1; i++ {
		aliases[fmt.Sprint("hop", i)] = fmt.Sprintf("hop%d.weave.local", i-1)
	}
	for name, target := range aliases {
		zone.records[name+".weave.local."] = []Record{CNAME{target}}
	}
	return zone
}

// brief is like summary, but omits the default domain, and the TTL and class of the zone's records.
func brief(response *dns.Msg) string {
	return strings.NewReplacer(".weave.local.", "", " 1 IN", "").Replace(summary(response))
}

func TestAliasInZone(t *testing.T) {
	s := newServer(t, Config{Zone: newAliasZone(t)})
	for _, test := range []struct {
		name  string
		qtype uint16
		want  string
		soa   bool
	}{
		{"hop1.weave.local.", dns.TypeA, "NOERROR hop1 CNAME one one A 10.32.0.1", false},
		{"HOP2.weave.local.", dns.TypeTXT, `NOERROR HOP2 CNAME hop1 hop1 CNAME one one TXT "first"`, false},
		{"hop1.", dns.TypeA, "NOERROR hop1. CNAME one one A 10.32.0.1", false},
		{"hop1.weave.internal.", dns.TypeA, "NOERROR hop1.weave.internal. CNAME one.weave.internal. one.weave.internal. A 10.32.0.1", false},
		{"hop1.weave.local.", dns.TypeAAAA, "NOERROR hop1 CNAME one", true},
		{"hop1.weave.local.", dns.TypeDS, "NOERROR hop1 CNAME one", true},
		{"hop2.weave.local.", dns.TypeCNAME, "NOERROR hop2 CNAME hop1", false},
		{"hop2.weave.local.", dns.TypeANY, "NOERROR hop2 CNAME hop1", false},
		{"two.weave.local.", dns.TypeA, "NOERROR two CNAME one one A 10.32.0.1", false}, // the table has addresses too
		{"dangling.weave.local.", dns.TypeA, "NXDOMAIN dangling CNAME no", true},
		{"dangling.weave.local.", dns.TypeCNAME, "NOERROR dangling CNAME no", false},
		{"ptr.weave.local.", dns.TypePTR, "NOERROR ptr CNAME 2.0.32.10.in-addr.arpa. 2.0.32.10.in-addr.arpa. PTR Mixed", false},
	} {
		response := replyTo(t, s, "127.0.0.1", test.name, test.qtype)
		require.Equal(t, test.want, brief(response))
		require.Equal(t, question(test.name, test.qtype).Question, response.Question)
		require.True(t, response.Authoritative, test.want)
		require.Equal(t, test.soa, hasType(response.Ns, dns.TypeSOA), test.want)
	}

	require.Len(t, replyTo(t, s, "127.0.0.1", "hop8.weave.local.", dns.TypeA).Answer, 9)
	require.Len(t, replyTo(t, s, "127.0.0.1", "srv.weave.local.", dns.TypeSRV).Extra, 1)
}

func TestInvalidAliases(t *testing.T) {
	var log strings.Builder
	zone := newAliasZone(t)
	zone.records["one.weave.local."] = []Record{TXT{"a"}, CNAME{"mixed.weave.local"}}
	zone.records["weave.local."] = []Record{CNAME{"mixed.weave.local"}}
	zone.records["root.weave.local."] = []Record{CNAME{"."}}
	zone.records["raw.weave.local."] = []Record{RawRecord{dns.TypeCNAME, []byte{0}}}
	s := newServer(t, Config{Zone: zone, Log: slog.New(slog.NewTextHandler(&log, nil))})

	for name, reason := range map[string]string{
		"ping.": "loop", "hop9.": "more than 8", "one.": "only record", "": "domain itself", "root.": "root", "raw.": "use dnsserver.CNAME",
	} {
		log.Reset()
		require.Equal(t, "SERVFAIL", summary(replyTo(t, s, "127.0.0.1", name+"weave.local.", dns.TypeA)), name)
		require.Contains(t, log.String(), reason)
	}
}

func TestAliasWaitsForItsTarget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		zone := newAliasZone(t)
		zone.ready.Store(false)
		r := newCacheRig(t, Config{Zone: zone})

		began := time.Now()
		require.Len(t, r.ask(question("hop1.weave.local.", dns.TypeA)).Answer, 2)
		require.Len(t, r.ask(question("out.weave.local.", dns.TypeA)).Answer, 2)
		require.Len(t, r.ask(question("dangling.weave.local.", dns.TypeCNAME)).Answer, 1)
		require.Zero(t, time.Since(began))

		require.Equal(t, "SERVFAIL", brief(r.ask(question("dangling.weave.local.", dns.TypeA))))
		time.AfterFunc(time.Second, func() { _ = zone.Register("no.weave.local", "c", clientB) })
		require.Equal(t, "NOERROR dangling CNAME no no A 10.32.0.2", brief(r.ask(question("dangling.weave.local.", dns.TypeA))))
	})
}

func TestStubResolverUsesAliases(t *testing.T) {
	up := newUpstream(t, "127.0.0.1:0", known)
	s := start(t, Config{Zone: newAliasZone(t), Upstreams: upstreams(up.addr)})

	for name, want := range map[string]string{"hop3.weave.local.": "10.32.0.1", "far.weave.local.": "192.0.2.1"} {
		addrs, err := stubResolver(s).LookupIP(t.Context(), "ip4", name)
		require.NoError(t, err)
		require.Equal(t, "["+want+"]", fmt.Sprint(addrs))
	}
}

const (
	outAlias   = "out CNAME www.example.com."
	outAddress = " www.example.com. 30 IN A 192.0.2.1"
)

func outQuery() *dns.Msg { return question("out.weave.local.", dns.TypeA) }

func TestAliasOfOutsideName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newCacheRig(t, Config{Zone: newAliasZone(t)})
		for range 2 {
			response := r.ask(outQuery())
			require.Equal(t, "NOERROR "+outAlias+outAddress, brief(response))
			require.Equal(t, outQuery().Question, response.Question)
			require.True(t, response.RecursionAvailable)
		}
		require.Equal(t, "NOERROR"+outAddress, brief(r.ask(www())), "the cache holds the target without the alias")
		require.EqualValues(t, 1, r.asked.Load())

		require.Equal(t, "NOERROR tld CNAME one. one. 30 IN A 192.0.2.1", brief(r.ask(question("tld.weave.local.", dns.TypeA))))

		iterative := outQuery()
		iterative.RecursionDesired = false
		require.Equal(t, "NOERROR "+outAlias, brief(r.ask(iterative)))
	})
}

func TestAliasAndUpstreamResponses(t *testing.T) {
	soa := records("example.com. 9 SOA ns. admin. 1 1 1 1 9")
	ns := records("example.com. 9 NS ns.example.com.")
	var many []dns.RR // fits into a datagram only without the alias
	for i := range 29 {
		many = append(many, records(fmt.Sprint("www.example.com. 30 A 192.0.2.", i))...)
	}

	for name, test := range map[string]struct {
		upstream  dns.Msg
		want      string
		truncated bool
	}{
		"missing":   {dns.Msg{Rcode: dns.RcodeNameError, Ns: soa}, "NXDOMAIN " + outAlias, false},
		"no data":   {dns.Msg{Ns: soa}, "NOERROR " + outAlias, false},
		"refused":   {dns.Msg{Rcode: dns.RcodeRefused}, "SERVFAIL", false},
		"referral":  {dns.Msg{Ns: ns}, "SERVFAIL", false},
		"truncated": {dns.Msg{Truncated: true}, "NOERROR " + outAlias, true},
		"too long":  {dns.Msg{Answer: many, Compress: true}, "NOERROR " + outAlias, true},
		"extras": {
			dns.Msg{AuthenticatedData: true, Answer: many[1:2], Ns: ns, Extra: records("one.weave.local. 9 A 192.0.2.9")},
			"NOERROR " + outAlias + outAddress, false,
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newCacheRig(t, Config{Zone: newAliasZone(t)})
			r.respond = func(_ netip.AddrPort, query, m *dns.Msg) {
				*m = test.upstream
				m.SetRcode(query, test.upstream.Rcode)
			}

			response := r.ask(outQuery())
			require.Equal(t, outQuery().Question, response.Question)
			require.Equal(t, test.truncated, response.Truncated)
			require.Equal(t, hasType(test.upstream.Ns, dns.TypeSOA), len(response.Ns) > 0)
			require.Empty(t, response.Extra)
			require.False(t, response.AuthenticatedData)

			if test.truncated {
				response.Answer = response.Answer[:1]
			}
			require.Equal(t, test.want, brief(response))
		})
	}
}

func TestAliasWithoutUpstream(t *testing.T) {
	r := newCacheRig(t, Config{Zone: newAliasZone(t)})
	r.servers = nil

	response := r.ask(withOption(outQuery(), cookie("0123456789abcdef")))
	require.Equal(t, "SERVFAIL", brief(response))
	require.Equal(t, outQuery().Question, response.Question)
	require.Equal(t, 1, countOPT(response))

	require.NoError(t, response.Unpack(r.Answer(packMessage(outQuery()), "udp", clientA)))
	require.Equal(t, "NOERROR "+outAlias, brief(response), "the caller of Answer resolves the target")
}

func TestAliasRespectsScreen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var learned []screen.Record
		learn := func(records []screen.Record) error {
			learned = records
			return nil
		}
		r := newCacheRig(t, Config{Zone: newAliasZone(t), Screen: func(q screen.Query) screen.Verdict {
			require.Equal(t, "www.example.com.", q.Name)
			return screen.Verdict{Denied: q.Client == clientB, Restricted: true, Learn: learn}
		}})
		r.respond = func(_ netip.AddrPort, _, m *dns.Msg) {
			m.Answer = records("www.example.com. 30 CNAME cdn.", "cdn. 30 A 192.0.2.1")
		}

		for asked := range 2 { // the second round finds the target in the cache
			r.client = clientB
			response := r.ask(outQuery())
			require.Equal(t, "NXDOMAIN "+outAlias, brief(response))
			require.Zero(t, response.Ns[0].Header().Ttl)
			require.EqualValues(t, asked, r.asked.Load())

			learned = nil
			r.client = clientA
			require.Equal(t, "NOERROR "+outAlias+outAddress, brief(r.ask(outQuery())))
			require.Equal(t, []screen.Record{{Name: "www.example.com.", Addr: netip.MustParseAddr("192.0.2.1"), TTL: 30 * time.Second}}, learned)
		}
	})
}

func TestAliasRespectsClientChecks(t *testing.T) {
	r := newCacheRig(t, Config{
		Zone:        newAliasZone(t),
		AllowClient: func(client netip.Addr) bool { return client == clientA },
		AllowZone:   func(client netip.Addr) bool { return client == clientB },
	})
	require.Len(t, r.ask(outQuery()).Answer, 2) // fills the cache

	r.client = clientB
	response := r.ask(outQuery())
	require.Equal(t, "NOERROR "+outAlias, brief(response))
	require.False(t, response.RecursionAvailable)

	r.client = clientB.Next()
	require.Equal(t, "REFUSED", brief(r.ask(outQuery())))
	require.EqualValues(t, 1, r.asked.Load())
}

func TestAliasRespectsView(t *testing.T) {
	zone := newAliasZone(t)
	views := map[netip.Addr]Zone{clientA: hidingZone{zone, "one.weave.local."}, clientB: zone.Table}
	delete(zone.records, "one.weave.local.")
	r := newCacheRig(t, Config{Zone: zone, View: func(client netip.Addr) Zone { return views[client] }})

	require.Equal(t, "NXDOMAIN hop1 CNAME one", brief(r.ask(question("hop1.weave.local.", dns.TypeA))))
	require.Zero(t, r.asked.Load())
	require.True(t, r.forwards(outQuery()))

	r.client = clientB
	require.Equal(t, "NXDOMAIN", brief(r.ask(outQuery())))
	require.True(t, r.forwards(www()), "views do not share the cached target")
}

func TestAliasInPartialZone(t *testing.T) {
	r := newCacheRig(t, Config{Zone: newAliasZone(t), Partial: true})
	require.Equal(t, "NOERROR dangling CNAME no no 30 IN A 192.0.2.1", brief(r.ask(question("dangling.weave.local.", dns.TypeA))))
	require.Equal(t, "NOERROR db.eu. CNAME one one A 10.32.0.1", brief(r.ask(question("db.eu.", dns.TypeA))))
}

func TestShortAliasYields(t *testing.T) {
	r := newCacheRig(t, Config{Zone: newAliasZone(t), Yield: func([]netip.Addr) bool { return true }})
	require.Equal(t, "NOERROR hop1. 30 IN A 192.0.2.1", brief(r.ask(question("hop1.", dns.TypeA))))

	r.servers = nil
	require.Equal(t, "NOERROR hop1. CNAME one one A 10.32.0.1", brief(r.ask(question("hop1.", dns.TypeA))))
	require.Equal(t, "SERVFAIL", brief(r.ask(question("tld.weave.local.", dns.TypeA))), "the target is not one.weave.local")
}
