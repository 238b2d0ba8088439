package dnsserver

import (
	"net/netip"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"
)

func TestAnswerWithoutRun(t *testing.T) {
	s, err := New(Config{Sockets: listenLoopback(t), Zone: newZone(t)})
	require.NoError(t, err)
	answer := func(name string) []byte {
		query, err := question(name, dns.TypeA).Pack()
		require.NoError(t, err)
		return s.Answer(query, "udp", netip.Addr{})
	}
	var response dns.Msg
	require.NoError(t, response.Unpack(answer("one.weave.local.")))
	require.Len(t, response.Answer, 1)
	require.Nil(t, answer("example.com."))
}
