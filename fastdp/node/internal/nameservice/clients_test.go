package nameservice

import (
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLocalSubnets(t *testing.T) {
	var list []netip.Prefix
	for _, text := range []string{"192.0.2.1/32", "172.17.0.1/32", "172.17.0.1/16", "2001:db8::1/64", "2001:db8::1/128", "fe80::1/128"} {
		list = append(list, netip.MustParsePrefix(text))
	}
	s := newLocalSubnets(list)
	for text, want := range map[string]struct{ local, host bool }{
		"192.0.2.1": {true, true}, "192.0.2.2": {}, "172.17.0.1": {true, true}, "172.17.9.9": {local: true}, "172.18.0.1": {},
		"2001:db8::1": {true, true}, "2001:db8::2": {local: true}, "2001:db9::1": {}, "fe80::1": {local: true},
	} {
		addr := netip.MustParseAddr(text)
		require.Equal(t, want.local, s.contains(addr), text)
		require.Equal(t, want.host, s.isHost(addr), text)
	}
}
