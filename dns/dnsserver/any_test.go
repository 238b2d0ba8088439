package dnsserver

import (
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
)

// TestAny asks for all records of names.
func TestAny(t *testing.T) {
	s := start(t, Config{})
	for name, want := range map[string]struct {
		rcode int
		types []uint16
	}{
		"two.weave.local.":        {dns.RcodeSuccess, []uint16{dns.TypeA, dns.TypeA}},
		"Two.":                    {dns.RcodeSuccess, []uint16{dns.TypeA, dns.TypeA}},
		"weave.local.":            {dns.RcodeSuccess, []uint16{dns.TypeSOA}},
		"none.weave.local.":       {dns.RcodeNameError, nil},
		"3.0.32.10.in-addr.arpa.": {dns.RcodeSuccess, []uint16{dns.TypePTR}},
	} {
		msg := resolve(t, "udp", s.sockets.Addr(), name, dns.TypeANY)
		require.Equal(t, want.rcode, msg.Rcode, name)
		var types []uint16
		for _, rr := range msg.Answer {
			types = append(types, rr.Header().Rrtype)
		}
		require.Equal(t, want.types, types, name)
	}
}
