package dnsserver

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
)

// recordZone adds records to a zone that is ready when the test says so.
type recordZone struct {
	*loadingZone
	records map[string][]Record
}

func (z recordZone) Records(name string) ([]Record, bool) {
	records, ok := z.records[name]
	return records, ok
}

func newRecordZone(t testing.TB) recordZone {
	z := recordZone{&loadingZone{Table: newZone(t)}, map[string][]Record{
		"_http._tcp.weave.local.": {SRV{0, 5, 80, "one.weave.local"}, SRV{1, 0, 8080, "www.example.com"}, TXT{"a b"}},
		"_tcp.weave.local.":       nil,
		"one.weave.local.":        {TXT{"first"}},
		"weave.local.":            {MX{10, "one.weave.local"}},
	}}
	z.ready.Store(true)
	return z
}

// summary returns the code and the answers of a response, in one line.
func summary(response *dns.Msg) string {
	if response == nil {
		return "forwarded"
	}

	words := []string{dns.RcodeToString[response.Rcode]}
	for _, rr := range response.Answer {
		words = append(words, strings.Fields(rr.String())...)
	}
	return strings.Join(words, " ")
}

func TestRecordZone(t *testing.T) {
	for _, partial := range []bool{false, true} {
		s := newServer(t, Config{Zone: newRecordZone(t), TTL: 7 * time.Second, Partial: partial})
		for _, test := range []struct {
			name  string
			qtype uint16
			want  string
		}{
			{"_http._tcp.weave.local.", dns.TypeSRV, "NOERROR @ SRV 0 5 80 one.weave.local. @ SRV 1 0 8080 www.example.com."},
			{"_http._tcp.weave.internal.", dns.TypeSRV, "NOERROR @ SRV 0 5 80 one.weave.internal. @ SRV 1 0 8080 www.example.com."},
			{"_HTTP._tcp.weave.local.", dns.TypeTXT, `NOERROR @ TXT "a b"`},
			{"_http._tcp.weave.local.", dns.TypeA, "NOERROR"},
			{"_http._tcp.weave.local.", dns.TypeMX, "NOERROR"},
			{"one.weave.local.", dns.TypeA, "NOERROR @ A 10.32.0.1"},
			{"one.weave.local.", dns.TypeANY, `NOERROR @ A 10.32.0.1 @ TXT "first"`},
			{"one.", dns.TypeTXT, `NOERROR @ TXT "first"`},
			{"weave.local.", dns.TypeMX, "NOERROR @ MX 10 one.weave.local."},
			{"_http._tcp.example.com.", dns.TypeSRV, "forwarded"},
		} {
			want := strings.ReplaceAll(test.want, "@", test.name+" 7 IN")
			require.Equal(t, want, summary(replyTo(t, s, "127.0.0.1", test.name, test.qtype)), "partial: %v", partial)
		}

		for name, want := range map[string]string{"_tcp.weave.local.": "NOERROR", "_ftp._tcp.weave.local.": "NXDOMAIN"} {
			if partial {
				want = "forwarded"
			}
			require.Equal(t, want, summary(replyTo(t, s, "127.0.0.1", name, dns.TypeSRV)), name)
		}
	}
}

func TestRecordsRespectAccessAndViews(t *testing.T) {
	zone := newRecordZone(t)
	views := map[string]Zone{
		"10.0.0.2": zone.Table,
		"10.0.0.3": recordZone{zone.loadingZone, map[string][]Record{"_http._tcp.weave.local.": {TXT{"own"}}}},
	}
	s := newServer(t, Config{
		Sockets: listenOn(t, ":0"),
		Zone:    zone,
		Ranges:  []netip.Prefix{netip.MustParsePrefix("10.0.0.0/24")},
		View:    func(client netip.Addr) Zone { return views[client.String()] },
	})
	setHostAddrs(&s.access, "192.0.2.1")

	for client, want := range map[string]string{
		"10.0.0.1":    `NOERROR _http._tcp.weave.local. 1 IN TXT "a b"`,
		"10.0.0.2":    "NXDOMAIN",
		"10.0.0.3":    `NOERROR _http._tcp.weave.local. 1 IN TXT "own"`,
		"203.0.113.1": "REFUSED",
	} {
		require.Equal(t, want, summary(replyTo(t, s, client, "_http._tcp.weave.local.", dns.TypeTXT)), client)
	}
}

func TestRecordsDoNotWaitForTheTable(t *testing.T) {
	sockets := listenLoopback(t)
	synctest.Test(t, func(t *testing.T) {
		zone := newRecordZone(t)
		zone.ready.Store(false)
		s := newServer(t, Config{Sockets: sockets, Zone: zone})

		began := time.Now()
		require.Len(t, replyTo(t, s, "127.0.0.1", "_http._tcp.weave.local.", dns.TypeSRV).Answer, 2)
		require.Zero(t, time.Since(began))
	})
}

func TestManyRecordsAreTruncated(t *testing.T) {
	zone := newRecordZone(t)
	for port := range 100 {
		zone.records["big.weave.local."] = append(zone.records["big.weave.local."], SRV{Port: uint16(port), Target: "one.weave.local"})
	}
	s := start(t, Config{Zone: zone})

	require.True(t, resolve(t, "udp", s.sockets.Addr(), "big.weave.local.", dns.TypeSRV).Truncated)
	require.Len(t, resolve(t, "tcp", s.sockets.Addr(), "big.weave.local.", dns.TypeSRV).Answer, 100)
}

// stubResolver returns Go's own resolver, which sends all queries to s.
func stubResolver(s *Server) *net.Resolver {
	return &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, s.sockets.Addr().String())
	}}
}

func TestTextArrivesUnchanged(t *testing.T) {
	var everyByte []byte
	for b := range 256 {
		everyByte = append(everyByte, byte(b))
	}
	texts := []string{
		"v=DKIM1;k=rsa", `say "hi"`, `C:\dir\065\`, "grüße\n", "", string(everyByte),
		strings.Repeat(`\`, 255), strings.Repeat("k", 510), strings.Repeat(string(everyByte), 250),
	}

	zone := newRecordZone(t)
	for i, text := range texts {
		zone.records[fmt.Sprintf("t%d.weave.local.", i)] = []Record{TXT{text}}
	}
	zone.records["list.weave.local."] = []Record{TXT{"a=1", "", "b=2"}}
	s := start(t, Config{Zone: zone})

	for i, text := range texts {
		got, err := stubResolver(s).LookupTXT(t.Context(), fmt.Sprintf("t%d.weave.local.", i))
		require.NoError(t, err)
		require.Equal(t, []string{text}, got)
	}
	list := resolve(t, "udp", s.sockets.Addr(), "list.weave.local.", dns.TypeTXT)
	require.Equal(t, []string{"a=1", "", "b=2"}, list.Answer[0].(*dns.TXT).Txt)
}

func TestRawRecords(t *testing.T) {
	zone := newRecordZone(t)
	s := newServer(t, Config{Zone: zone})

	for _, text := range []string{
		`CAA 0 issue "ca.example; id=a\\b\"\200"`, `CAA 0 issue ""`, `URI 1 2 "file://c\\d"`, `HINFO "a\\b" "\255"`,
		"HTTPS 1 . alpn=h2,h3 port=8443 ipv4hint=10.32.0.1", "SVCB 0 One.weave.local.", "SSHFP 4 2 abcdef", "TLSA 3 1 1 abcdef",
		`NAPTR 1 2 "u" "sip" "!^(.*)$!\\1!" .`, "LOC 52 22 23.000 N 4 53 32.000 E -2.00m 0.00m 10000m 10m",
		`TYPE65280 \# 2 c000`, `TYPE65280 \# 0`,
	} {
		rr := records("x.weave.local. 1 " + text)[0]
		wire := make([]byte, dns.MinMsgSize)
		end, err := dns.PackRR(rr, wire, 0, nil, false)
		require.NoError(t, err)
		data := wire[end-int(rr.Header().Rdlength) : end]
		zone.records["x.weave.local."] = []Record{RawRecord{Type: rr.Header().Rrtype, Data: data}}

		response := s.Answer(packMessage(question("x.weave.local.", rr.Header().Rrtype)), "udp", clientA)
		require.True(t, strings.HasSuffix(string(response), string(wire[len("x.weave.local.")+1:end])), text)
	}
}

func TestInvalidRecords(t *testing.T) {
	for _, test := range []struct {
		record Record
		reason string
	}{
		{nil, "is nil"},
		{SRV{}, "target is empty"},
		{SRV{Target: "one"}, "one.weave.local."},
		{MX{Target: "a..example"}, "empty label"},
		{PTR{strings.Repeat("a", 64) + ".example"}, "too long"},
		{PTR{strings.Repeat("a.", 128)}, "too long"},
		{TXT{}, "no strings"},
		{TXT{"a", strings.Repeat("b", 256)}, "record of its own"},
		{TXT{strings.Repeat("b", 65000)}, "exceeds 65000"},
		{RawRecord{}, "unsupported"},
		{RawRecord{dns.TypeNS, []byte{0}}, "unsupported"},
		{RawRecord{dns.TypeOPT, nil}, "unsupported"},
		{RawRecord{dns.TypeTSIG, nil}, "not valid in a zone"},
		{RawRecord{dns.TypeA, []byte{10, 0, 0, 1}}, "Lookup"},
		{RawRecord{dns.TypeTXT, []byte{0}}, "use dnsserver.TXT"},
		{RawRecord{dns.TypeCAA, nil}, "malformed"},
		{RawRecord{dns.TypeCAA, []byte{0, 9, 'x'}}, "malformed"},
		{RawRecord{dns.TypeHTTPS, []byte{0, 1}}, "malformed"},
		{RawRecord{dns.TypeHTTPS, []byte{0, 1, 0xc0, 0}}, "malformed"},
		{RawRecord{65280, make([]byte, 1<<16)}, "exceeds 65000"},
	} {
		var log strings.Builder
		zone := newRecordZone(t)
		zone.records["one.weave.local."] = []Record{TXT{"valid"}, test.record}
		s := newServer(t, Config{Zone: zone, Log: slog.New(slog.NewTextHandler(&log, nil))})

		require.Equal(t, "SERVFAIL", summary(replyTo(t, s, "127.0.0.1", "one.weave.local.", dns.TypeTXT)), test.reason)
		require.Contains(t, log.String(), test.reason)
		require.Len(t, replyTo(t, s, "127.0.0.1", "one.weave.local.", dns.TypeA).Answer, 1)
	}
}

func TestInvalidRecordsAreLoggedOnceAMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		zone := newRecordZone(t)
		r := newCacheRig(t, Config{Zone: zone, Log: slog.New(slog.NewTextHandler(&log, nil))})
		linesAfter := func(names int) int {
			for i := range names {
				name := fmt.Sprintf("n%d.weave.local.", i)
				zone.records[name] = []Record{TXT{}}
				require.Equal(t, "SERVFAIL", summary(r.ask(question(name, dns.TypeA))))
			}
			return strings.Count(log.String(), "invalid DNS record")
		}

		require.Equal(t, 2, linesAfter(2))
		require.Equal(t, 2, linesAfter(2))
		require.Equal(t, maxInvalidNames, linesAfter(100))
		time.Sleep(time.Minute)
		require.Equal(t, maxInvalidNames+1, linesAfter(1))
	})
}

func TestTargets(t *testing.T) {
	zone := newRecordZone(t)
	s := newServer(t, Config{Zone: zone})

	for _, apex := range []string{"weave.local.", "weave.internal."} {
		for target, want := range map[string]string{
			"Web.weave.local":    "Web." + apex,
			"web.weave.local.":   "web." + apex,
			"web.weave.internal": "web." + apex,
			"weave.local":        apex,
			"myweave.local":      "myweave.local.",
			"www.example.com":    "www.example.com.",
			"tld.":               "tld.",
			".":                  ".",
			`a;\065 ü.example`:   `a\;\\065\ \195\188.example.`,
		} {
			zone.records["x.weave.local."] = []Record{&PTR{target}}
			response := replyTo(t, s, "127.0.0.1", "x."+apex, dns.TypePTR)
			require.Equal(t, want, response.Answer[0].(*dns.PTR).Ptr)
		}
	}
}

// additionalOf returns the addresses in the additional section by their names.
func additionalOf(response *dns.Msg) map[string][]string {
	addrs := map[string][]string{}
	for _, rr := range response.Extra {
		if hdr := rr.Header(); hdr.Rrtype != dns.TypeOPT {
			addrs[hdr.Name] = append(addrs[hdr.Name], dns.Field(rr, 1))
		}
	}
	return addrs
}

// hidingZone is a view that lacks the addresses of one name.
type hidingZone struct {
	recordZone
	hidden string
}

func (z hidingZone) Lookup(name string) ([]netip.Addr, bool) {
	if name == z.hidden {
		return nil, false
	}
	return z.recordZone.Lookup(name)
}

func TestAddressesOfSRVTargets(t *testing.T) {
	zone := newRecordZone(t)
	zone.records["alias.weave.local."] = []Record{CNAME{"one.weave.local"}}
	for _, target := range []string{"one.weave.local", "ONE.weave.local", "mixed.weave.local", "alias.weave.local", "no.weave.local", "one.", "."} {
		zone.records["srv.weave.local."] = append(zone.records["srv.weave.local."], SRV{Target: target})
	}
	view := func(client netip.Addr) Zone {
		if client == clientB {
			return hidingZone{zone, "one.weave.local."}
		}
		return nil
	}
	s := newServer(t, Config{Zone: zone, View: view})

	response := replyTo(t, s, clientA.String(), "srv.weave.local.", dns.TypeSRV)
	require.Equal(t, map[string][]string{"one.weave.local.": {"10.32.0.1"}, "mixed.weave.local.": {"10.32.0.2"}}, additionalOf(response))

	response = replyTo(t, s, clientB.String(), "srv.weave.internal.", dns.TypeSRV)
	require.Equal(t, map[string][]string{"mixed.weave.internal.": {"10.32.0.2"}}, additionalOf(response))
}

func TestAddressesOfSRVTargetsAreDroppedFirst(t *testing.T) {
	zone := newRecordZone(t)
	zone.records["srv.weave.local."] = []Record{SRV{Target: "two.weave.local"}, SRV{Target: "many.weave.local"}}
	s := start(t, Config{Zone: zone})

	for _, edns := range []bool{false, true} {
		query := question("srv.weave.local.", dns.TypeSRV)
		if edns {
			query.SetEdns0(ednsSize, false)
		}

		response := send(t, "udp", s.sockets.Addr(), query)
		require.False(t, response.Truncated)
		require.Len(t, response.Answer, 2)
		require.Equal(t, edns, response.IsEdns0() != nil)
		require.Len(t, additionalOf(response)["two.weave.local."], 2)
		require.Empty(t, additionalOf(response)["many.weave.local."], "all addresses of a target, or none")

		require.Len(t, additionalOf(send(t, "tcp", s.sockets.Addr(), query))["many.weave.local."], 100)
	}
}

// FuzzRecords checks that the server sends a valid response that fits, whatever the zone returns.
func FuzzRecords(f *testing.F) {
	f.Add(dns.TypeCAA, "\x00\x05issueca")
	f.Add(dns.TypeHTTPS, "\x00\x01\xc0\x00")
	f.Add(dns.TypeCNAME, "two.weave.local")
	f.Add(dns.TypeSRV, `many.weave.local`)
	f.Add(dns.TypeTXT, `a;"\.`)

	zone := newRecordZone(f)
	s := newServer(f, Config{Zone: zone})

	f.Fuzz(func(t *testing.T, rrtype uint16, data string) {
		for _, r := range []Record{RawRecord{rrtype, []byte(data)}, TXT{data}, SRV{Target: data}, CNAME{data}} {
			zone.records["one.weave.local."] = []Record{r}
			for _, qtype := range []uint16{dns.TypeANY, dns.TypeA} {
				response := s.Answer(packMessage(question("one.weave.local.", qtype)), "udp", netip.Addr{})
				require.LessOrEqual(t, len(response), dns.MinMsgSize)
				require.NoError(t, new(dns.Msg).Unpack(response))
			}
		}
	})
}
