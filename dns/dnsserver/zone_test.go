package dnsserver

import (
	"net/netip"
	"sync/atomic"
	"testing"

	"github.com/miekg/dns"
	"github.com/stretchr/testify/require"

	names "github.com/overweave/overweave/dns"
)

// These checks are in a test because neither package imports the other.
var (
	_ ReadyZone  = (*names.Table)(nil)
	_ DomainZone = (*names.Table)(nil)
)

var _ GroupedZone = groupedView{}

// switchedZone is authoritative for all addresses while on is set.
type switchedZone struct {
	fixed
	on atomic.Bool
}

var _ AuthoritativeZone = (*switchedZone)(nil)

func (z *switchedZone) Authoritative(netip.Addr) bool { return z.on.Load() }

func TestAuthoritativeZone(t *testing.T) {
	up, zone := newUpstream(t, "127.0.0.1:0", known), new(switchedZone)
	s := start(t, Config{Zone: zone, Ranges: []netip.Prefix{netip.MustParsePrefix("10.32.0.0/12")}, Upstreams: upstreams(up.addr)})
	rcode := func(name string) int {
		return resolve(t, "udp", s.sockets.Addr(), name+".in-addr.arpa.", dns.TypePTR).Rcode
	}
	require.Equal(t, dns.RcodeNameError, rcode("99.0.32.10"), "Config.Ranges still applies")
	require.Equal(t, dns.RcodeSuccess, rcode("9.2.0.192"), "other addresses are forwarded")
	zone.on.Store(true)
	require.Equal(t, dns.RcodeNameError, rcode("9.2.0.192"))
}
