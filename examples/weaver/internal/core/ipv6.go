package core

import (
	"crypto/rand"
	"errors"
	"fmt"
	"net/netip"

	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/fastdp/node/overlayip"
)

// minMTU6 is the smallest MTU of a link that carries IPv6.
const minMTU6 = 1280

// parseSubnets parses a flag that takes at most one subnet per IP family.
func parseSubnets(flag, value string) (v4, v6 netip.Prefix, v6First bool, err error) {
	list, err := userinput.ParseList(flag, []string{value}, userinput.AnySubnet)
	for i, p := range list {
		slot := &v4
		if p.Addr().Is6() {
			slot, v6First = &v6, i == 0
		}
		if slot.IsValid() && p.IsValid() {
			err = errors.Join(err, fmt.Errorf("--%s: %s and %s are of the same IP family; give one of each at most", flag, *slot, p))
		}
		*slot = p
	}
	return v4, v6, v6First, err
}

func (c Config) validateIPv6() error {
	switch {
	case c.Range.Addr().Is6() || c.Range6.Addr().Is4():
		return errors.New("--ipalloc-range: the IPv4 and IPv6 ranges are swapped")
	case c.IPv6 && !c.Range6.IsValid() && !c.Range.IsValid():
		example := [16]byte{0xfd}
		_, _ = rand.Read(example[1:6]) // never fails
		return fmt.Errorf("--ipv6 derives its prefix from the IPv4 address ring; for an IPv6-only network, give all peers the same range, "+
			"such as --ipalloc-range %s", netip.PrefixFrom(netip.AddrFrom16(example), 48))
	case c.IPv6 && c.MTU != 0 && c.MTU < minMTU6:
		return fmt.Errorf("--mtu: IPv6 needs an MTU of at least %d", minMTU6)
	case !c.DefaultSubnet6.IsValid():
	case !c.Range6.Contains(c.DefaultSubnet6.Addr()) || c.DefaultSubnet6.Bits() < c.Range6.Bits():
		return fmt.Errorf("--ipalloc-default-subnet: %s is not in an IPv6 range of --ipalloc-range", c.DefaultSubnet6)
	}
	return nil
}

// Pools returns the allocators of both IP families.
func (s *Services) Pools() overlayip.Pools {
	return overlayip.Pools{V4: s.IPAM, V6: s.IPAM6, V6First: s.Config.IPv6First, Terms: problems.Terms}
}
