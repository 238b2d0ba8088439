package screen

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
)

const (
	queried = "api.shop.example."
	alias   = "api.shop.example. 300 CNAME edge.cdn.net."
	cdnSOA  = "cdn.net. 900 SOA ns. admin. 1 1 1 1 900"
)

// An example is an upstream's response, and what becomes of it. Records are separated by "; ", and sections by " | ".
type example struct {
	qtype    uint16
	rcode    int
	response string
	learned  string // from an unrestricted client's response
	flat     string // the response for a restricted client
}

var examples = map[string]example{
	"plain": {
		qtype: dns.TypeA, response: "api.shop.example. 30 A 192.0.2.1",
		learned: "api.shop.example. 30s 192.0.2.1", flat: "api.shop.example. 30 A 192.0.2.1",
	},
	"chain out of order": {
		qtype: dns.TypeAAAA, response: "pop.cdn.net. 600 AAAA 2001:db8::1; EDGE.cdn.net. 20 CNAME Pop.cdn.net.; " + alias + " | cdn.net. 9 NS ns.cdn.net.",
		learned: "pop.cdn.net. 10m0s 2001:db8::1; edge.cdn.net. 20s pop.cdn.net.; api.shop.example. 5m0s edge.cdn.net.",
		flat:    "api.shop.example. 20 AAAA 2001:db8::1",
	},
	"unrelated records": {
		qtype: dns.TypeA, response: "api.shop.example. 30 A 192.0.2.1; db.example. 30 A 192.0.2.2 | db.example. 30 CNAME x. | db.example. 30 A 192.0.2.3",
		learned: "api.shop.example. 30s 192.0.2.1", flat: "api.shop.example. 30 A 192.0.2.1",
	},
	"DNAME": {
		qtype: dns.TypeA, response: "shop.example. 50 DNAME cdn.net.; api.shop.example. 50 CNAME api.cdn.net.; api.cdn.net. 60 A 192.0.2.1",
		learned: "*shop.example. 50s cdn.net.; api.shop.example. 50s api.cdn.net.; api.cdn.net. 1m0s 192.0.2.1",
		flat:    "api.shop.example. 50 A 192.0.2.1",
	},
	"hints": {
		qtype: dns.TypeHTTPS, response: alias + "; edge.cdn.net. 60 HTTPS 1 . alpn=h3 ipv4hint=192.0.2.1,192.0.2.2 ipv6hint=2001:db8::1",
		learned: "api.shop.example. 5m0s edge.cdn.net.; edge.cdn.net. 1m0s 192.0.2.1; edge.cdn.net. 1m0s 192.0.2.2; edge.cdn.net. 1m0s 2001:db8::1",
		flat:    "api.shop.example. 60 HTTPS 1 . alpn=h3 ipv4hint=192.0.2.1,192.0.2.2 ipv6hint=2001:db8::1",
	},
	"service with a target": {
		qtype: dns.TypeSVCB, response: "api.shop.example. 60 SVCB 0 edge.cdn.net. |  | edge.cdn.net. 30 A 192.0.2.1",
		learned: "api.shop.example. 1m0s edge.cdn.net.; edge.cdn.net. 30s 192.0.2.1", flat: "api.shop.example. 60 SVCB 0 edge.cdn.net.",
	},
	"no data": {
		qtype: dns.TypeHTTPS, response: alias + " | " + cdnSOA + "; edge.cdn.net. 900 NSEC f.cdn.net. A",
		learned: "api.shop.example. 5m0s edge.cdn.net.", flat: " | shop.example. 300 SOA ns. admin. 1 1 1 1 900",
	},
	"no data in the same zone": {
		qtype: dns.TypeAAAA, response: "api.shop.example. 300 CNAME edge.example. | example. 60 SOA ns. admin. 1 1 1 1 60",
		learned: "api.shop.example. 5m0s edge.example.", flat: " | example. 60 SOA ns. admin. 1 1 1 1 60",
	},
	"missing target": {
		qtype: dns.TypeA, rcode: dns.RcodeNameError, response: alias + " | " + cdnSOA,
		learned: "api.shop.example. 5m0s edge.cdn.net.", flat: " | shop.example. 0 SOA ns. admin. 1 1 1 1 900",
	},
	"missing name": {
		qtype: dns.TypeA, rcode: dns.RcodeNameError, response: " | example. 60 SOA ns. admin. 1 1 1 1 60", flat: " | example. 60 SOA ns. admin. 1 1 1 1 60",
	},
	"query for the alias": {qtype: dns.TypeCNAME, response: alias, learned: "api.shop.example. 5m0s edge.cdn.net."},
	"loop": {
		qtype: dns.TypeA, response: alias + "; edge.cdn.net. 300 CNAME api.shop.example.",
		learned: "api.shop.example. 5m0s edge.cdn.net.; edge.cdn.net. 5m0s api.shop.example.",
	},
	"extreme TTLs": {
		qtype: dns.TypeA, response: "api.shop.example. 604800 A 192.0.2.1; api.shop.example. 4294967295 A 192.0.2.2",
		learned: "api.shop.example. 168h0m0s 192.0.2.1; api.shop.example. 0s 192.0.2.2",
		flat:    "api.shop.example. 86400 A 192.0.2.1; api.shop.example. 0 A 192.0.2.2",
	},
}

func (e example) message(t testing.TB, text string) *dns.Msg {
	m := &dns.Msg{MsgHdr: dns.MsgHdr{Response: true, Rcode: e.rcode}, Question: []dns.Question{{Name: queried, Qtype: e.qtype, Qclass: dns.ClassINET}}}
	for i, lines := range strings.Split(text, " | ") {
		section := []*[]dns.RR{&m.Answer, &m.Ns, &m.Extra}[i]
		for line := range strings.SplitSeq(lines, "; ") {
			rr, err := dns.NewRR(line)
			require.NoError(t, err)
			if rr != nil {
				*section = append(*section, rr)
			}
		}
	}
	return m.SetEdns0(1232, false)
}

func (e example) packed(t testing.TB, compress bool) []byte {
	m := e.message(t, e.response)
	m.Compress = compress
	raw, err := m.Pack()
	require.NoError(t, err)
	return raw
}

func describe(records []Record) string {
	var lines []string
	for _, r := range records {
		line := fmt.Sprint(r.Name, " ", r.TTL, " ", r.Target)
		if r.Addr.IsValid() {
			line += r.Addr.String()
		}
		if r.Subtree {
			line = "*" + line
		}
		lines = append(lines, line)
	}
	return strings.Join(lines, "; ")
}

func TestApply(t *testing.T) {
	for name, e := range examples {
		t.Run(name, func(t *testing.T) {
			for _, compress := range []bool{false, true} {
				var learned []Record
				raw, v := e.packed(t, compress), Verdict{Learn: func(r []Record) error { learned = r; return nil }}
				got, err := v.Apply(slices.Clone(raw), queried, dns.MinMsgSize)
				require.NoError(t, err)
				require.Equal(t, raw, got)
				require.Equal(t, e.learned, describe(learned))

				got, err = Verdict{Restricted: true}.Apply(raw, queried, dns.MinMsgSize)
				require.NoError(t, err)
				var flat dns.Msg
				require.NoError(t, flat.Unpack(got))
				require.Equal(t, e.message(t, e.flat).String(), flat.String())
			}
		})
	}
}

// FuzzApply checks that a restricted client learns only about the name that it has asked for.
func FuzzApply(f *testing.F) {
	for _, e := range examples {
		raw := e.packed(f, true)
		for _, size := range []int{len(raw), len(raw) - 13, len(raw) / 2} {
			f.Add(raw[:size])
		}
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		for _, r := range recordsOf(raw, queried) {
			require.NotEmpty(t, r.Name)
			require.NotEqual(t, r.Addr.IsValid(), r.Target != "")
		}
		got, err := Verdict{Restricted: true}.Apply(raw, queried, dns.MaxMsgSize)
		var m dns.Msg
		if m.Unpack(raw) != nil || len(m.Question) != 1 || m.Question[0].Name != queried {
			return
		}
		if err != nil || m.Unpack(got) != nil {
			return
		}
		require.False(t, slices.ContainsFunc(slices.Concat(m.Answer, m.Ns, m.Extra), isAlias))
		for _, r := range recordsOf(got, queried) {
			require.Equal(t, queried, r.Name)
		}
	})
}

// TestUnrestrictedCost guards the path that every response to every workload takes.
func TestUnrestrictedCost(t *testing.T) {
	v := Verdict{Learn: func([]Record) error { return nil }}
	for name, limit := range map[string]float64{"plain": 1, "hints": 3} {
		raw := examples[name].packed(t, true)
		require.LessOrEqual(t, testing.AllocsPerRun(10, func() { _, _ = v.Apply(raw, queried, dns.MinMsgSize) }), limit, name)
	}
}

// A restricted client gets the imperfect responses that any other client gets.
func TestImperfectResponse(t *testing.T) {
	e := examples["chain out of order"]
	msg := new(dns.Msg)
	require.NoError(t, msg.Unpack(e.packed(t, true)))
	msg.Extra = append(msg.Extra, &dns.RFC3597{Hdr: dns.RR_Header{Name: queried, Rrtype: dns.TypeA, Class: dns.ClassINET}, Rdata: "0102"})
	response, err := msg.Pack()
	require.NoError(t, err)
	response[11]++ // announces another additional record

	flat, err := Verdict{Restricted: true}.Apply(response, queried, dns.MaxMsgSize)
	require.NoError(t, err)
	want, err := Verdict{Restricted: true}.Apply(e.packed(t, true), queried, dns.MaxMsgSize)
	require.NoError(t, err)
	require.Equal(t, want, flat)
}
