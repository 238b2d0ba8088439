package dnsserver

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
)

// frontedServer is the upstream of a partial zone. It knows the names "one." and "only.weave.local.".
func frontedServer(raw []byte) [][]byte {
	query := new(dns.Msg)
	if query.Unpack(raw) != nil {
		return nil
	}
	response, q := new(dns.Msg).SetRcode(query, dns.RcodeNameError), query.Question[0]
	switch q.Name {
	case "one.", "only.weave.local.":
		record, _ := dns.NewRR(q.Name + " A 192.0.2.1")
		response.Rcode, response.Answer = dns.RcodeSuccess, []dns.RR{record}
	case "mixed.":
		response.Rcode = dns.RcodeSuccess // as dnsmasq does for any single label
	}
	packed, _ := response.Pack()
	return [][]byte{packed}
}

func TestPartialZone(t *testing.T) {
	behind := newUpstream(t, "127.0.0.1:0", frontedServer).addr
	for name, tc := range map[string]struct {
		upstream netip.AddrPort
		yield    bool
		want     map[string]string
	}{
		"first":            {behind, false, map[string]string{"one.": "10.32.0.1", "only.weave.local.": "192.0.2.1"}},
		"yielding":         {behind, true, map[string]string{"one.": "192.0.2.1", "one.weave.local.": "10.32.0.1", "alias.": "10.32.0.1", "mixed.": "10.32.0.2"}},
		"without upstream": {closedPort(t), true, map[string]string{"one.": "10.32.0.1"}},
	} {
		s := start(t, Config{Partial: true, Upstreams: upstreams(tc.upstream), Yield: func([]netip.Addr) bool { return tc.yield }})
		for question, addr := range tc.want {
			for _, network := range []string{"udp", "tcp"} {
				response := resolve(t, network, s.sockets.Addr(), question, dns.TypeA)
				require.Len(t, response.Answer, 1, "%s: %s", name, question)
				require.Equal(t, addr, response.Answer[0].(*dns.A).A.String(), "%s: %s", name, question)
			}
		}
	}
}

// wildcardZone has the name db.eu, and the wildcard *.org.
type wildcardZone struct{ Zone }

func (wildcardZone) Lookup(name string) ([]netip.Addr, bool) {
	if name == "db.eu.weave.local." || strings.HasSuffix(name, ".org.weave.local.") {
		return []netip.Addr{netip.MustParseAddr("10.32.0.7")}, true
	}
	return nil, false
}

func TestPartialZoneWithDottedNames(t *testing.T) {
	for _, partial := range []bool{false, true} {
		a := answerer{zone: wildcardZone{}, domain: "weave.local.", partial: partial, shuffle: func(int, func(i, j int)) {}}
		for name, answered := range map[string]bool{"DB.eu.": partial, "other.eu.": false, "example.org.": false, ".": false} {
			response, _ := a.answer(new(dns.Msg).SetQuestion(name, dns.TypeA), 512)
			require.Equal(t, answered, response != nil && len(response.Answer) == 1, name)
			require.Equal(t, answered, response != nil, name)
		}
	}
}
