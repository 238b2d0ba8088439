package hostdns

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/overweave/overweave/fastdp/node/overlayip"
)

// A link holds the settings that systemd-resolved should have for one interface.
type link struct {
	index   int
	name    string
	server  netip.AddrPort
	domains []string // whose queries go to the server; they are not search domains
}

// routingDomain converts a domain to the form in which systemd-resolved reports it.
func routingDomain(domain string) string { return strings.ToLower(strings.TrimSuffix(domain, ".")) }

// serverAddr returns the address at which the host reaches the DNS server, given the server's configured
// listen address and at least one address of the host on the overlay.
func serverAddr(listen string, own []netip.Prefix) netip.AddrPort {
	addr, err := netip.ParseAddrPort(listen)
	if err != nil {
		addr = netip.AddrPortFrom(netip.IPv4Unspecified(), overlayip.ResolverPort)
	}
	if !addr.Addr().IsUnspecified() {
		return addr
	}
	sameFamily := slices.IndexFunc(own, func(p netip.Prefix) bool { return p.Addr().Is4() == addr.Addr().Is4() })
	return netip.AddrPortFrom(own[max(sameFamily, 0)].Addr(), addr.Port())
}

// reverseDomains returns the domains below in-addr.arpa and ip6.arpa that cover exactly the given ranges. A
// range that does not end at a label needs up to 128 domains. Invalid ranges are skipped.
func reverseDomains(ranges ...netip.Prefix) (domains []string) {
	for _, p := range ranges {
		if !p.IsValid() {
			continue
		}
		bitsPerLabel, base, parent := 8, 10, "in-addr.arpa"
		if p.Addr().Is6() {
			bitsPerLabel, base, parent = 4, 16, "ip6.arpa"
		}
		addr := p.Masked().Addr().AsSlice()
		label := func(i int) int {
			at := i * bitsPerLabel
			return int(addr[at/8]) >> (8 - bitsPerLabel - at%8) & (1<<bitsPerLabel - 1)
		}
		below := func(label int) string { return strconv.FormatInt(int64(label), base) + "." + parent }
		whole, rest := p.Bits()/bitsPerLabel, p.Bits()%bitsPerLabel
		for i := range whole {
			parent = below(label(i))
		}
		if rest == 0 {
			domains = append(domains, parent)
			continue
		}
		for i := range 1 << (bitsPerLabel - rest) {
			domains = append(domains, below(label(whole)+i))
		}
	}
	return domains
}
