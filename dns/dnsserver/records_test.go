package dnsserver

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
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
	records map[string][]string
}

func (z recordZone) Records(name string) ([]string, bool) {
	records, ok := z.records[name]
	return records, ok
}

func newRecordZone(t testing.TB) recordZone {
	z := recordZone{&loadingZone{Table: newZone(t)}, map[string][]string{
		"_http._tcp.weave.local.": {"SRV 0 5 80 one", "SRV 1 0 8080 www.example.com.", `TXT "a b"`},
		"_tcp.weave.local.":       nil,
		"one.weave.local.":        {`TXT "first"`},
		"weave.local.":            {"MX 10 one"},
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
		"10.0.0.3": recordZone{zone.loadingZone, map[string][]string{"_http._tcp.weave.local.": {`TXT "own"`}}},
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
		zone.records["big.weave.local."] = append(zone.records["big.weave.local."], fmt.Sprintf("SRV 0 0 %d one", port))
	}
	s := start(t, Config{Zone: zone})

	require.True(t, resolve(t, "udp", s.sockets.Addr(), "big.weave.local.", dns.TypeSRV).Truncated)
	require.Len(t, resolve(t, "tcp", s.sockets.Addr(), "big.weave.local.", dns.TypeSRV).Answer, 100)
}

var invalidRecords = []string{
	"", "SRV", "SRV ; comment", "SRV 0 0 80", "SRV 0 0 70000 one", "NOPE 1", `TXT "open`, "TXT a\n@ 0 IN TXT b", "$INCLUDE file",
	"A 10.0.0.1", "CNAME one", "NS one", `TYPE41 \# 0`, `TYPE250 \# 0`,
}

func TestInvalidRecords(t *testing.T) {
	for _, text := range invalidRecords {
		var log strings.Builder
		zone := newRecordZone(t)
		zone.records["one.weave.local."] = []string{text}
		s := newServer(t, Config{Zone: zone, Log: slog.New(slog.NewTextHandler(&log, nil))})

		for range 2 {
			require.Equal(t, "SERVFAIL", summary(replyTo(t, s, "127.0.0.1", "one.weave.local.", dns.TypeSRV)), text)
		}
		require.Equal(t, 1, strings.Count(log.String(), "invalid DNS record"), text)
		require.Len(t, replyTo(t, s, "127.0.0.1", "one.weave.local.", dns.TypeA).Answer, 1)
	}
}

func TestInvalidRecordOfNameWithoutAddresses(t *testing.T) {
	var log strings.Builder
	zone := newRecordZone(t)
	zone.records["www.weave.local."] = []string{"CNAME one"}
	s := newServer(t, Config{Zone: zone, Log: slog.New(slog.NewTextHandler(&log, nil))})

	require.Equal(t, "SERVFAIL", summary(replyTo(t, s, "127.0.0.1", "www.weave.local.", dns.TypeA)))
	require.Contains(t, log.String(), "unsupported type CNAME")
}

func TestTargetWithoutTrailingDot(t *testing.T) {
	zone := newRecordZone(t)
	s := newServer(t, Config{Zone: zone})

	for _, apex := range []string{"weave.local.", "weave.internal."} {
		for text, want := range map[string]string{
			"SRV 0 0 1 web.weave.local":    "SRV 0 0 1 web." + apex,
			"SRV 0 0 1 web.Weave.Internal": "SRV 0 0 1 web." + apex,
			"SRV 0 0 1 web.weave.local.":   "SRV 0 0 1 web.weave.local.",
			"SRV 0 0 1 myweave.local":      "SRV 0 0 1 myweave.local." + apex,
			"SRV 0 0 1 @":                  "SRV 0 0 1 " + apex,
			"SRV 0 0 0 .":                  "SRV 0 0 0 .",
			"MX 1 weave.local":             "MX 1 " + apex,
			"PTR web.weave.local":          "PTR web." + apex,
			"HTTPS 1 web.weave.local":      "HTTPS 1 web." + apex,
			"SVCB 1 web.weave.local":       "SVCB 1 web." + apex,
			"TXT web.weave.local":          `TXT "web.weave.local"`,
		} {
			zone.records["x.weave.local."] = []string{text}
			require.Equal(t, "NOERROR x."+apex+" 1 IN "+want, summary(replyTo(t, s, "127.0.0.1", "x."+apex, dns.TypeANY)), text)
		}
	}
}

func TestParseRecordRoundTrip(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	number := func() uint16 { return uint16(random.Uint32()) }
	for range 1000 {
		want := &dns.SRV{
			Hdr:      dns.RR_Header{Name: defaultDomain, Rrtype: dns.TypeSRV, Class: dns.ClassINET},
			Priority: number(), Weight: number(), Port: number(), Target: fmt.Sprintf("h%d.example.", number()),
		}
		got, err := parseRecord(fmt.Sprintf("SRV %d %d %d %s", want.Priority, want.Weight, want.Port, want.Target), defaultDomain)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}

// FuzzRecords checks that the server sends a response that fits, whatever the zone returns.
func FuzzRecords(f *testing.F) {
	for _, text := range append(invalidRecords, "SRV 0 0 80 one", `TXT "a" b`, "HTTPS 1 . alpn=h2", `CAA 0 issue "ca"`) {
		f.Add(text)
	}
	zone := newRecordZone(f)
	s := newServer(f, Config{Zone: zone})
	query, err := question("one.weave.local.", dns.TypeANY).Pack()
	require.NoError(f, err)

	f.Fuzz(func(t *testing.T, text string) {
		zone.records["one.weave.local."] = []string{text}
		response := s.Answer(query, "udp", netip.Addr{})
		require.NotEmpty(t, response)
		require.LessOrEqual(t, len(response), dns.MinMsgSize)
	})
}
