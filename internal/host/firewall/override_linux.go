package firewall

import (
	"bytes"
	"fmt"
	"math/bits"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/overweave/overweave/internal/host/nft"
	"github.com/overweave/overweave/internal/host/privilege"
)

// Overridden returns the chains of iptables, such as "ip filter ufw-user-forward", with a rule that denies
// traffic of the overlay's range but comes after a rule of [Ensure] that accepts this traffic.
// Routed traffic is considered only if exposed is set.
func Overridden(bridge string, overlay netip.Prefix, exposed bool) (names []string, err error) {
	err = reading(func(conn *nftables.Conn) error {
		forward, err := readRules(conn, bridge, nft.IPOf(overlay.Addr()).Family)
		if err != nil || forward.chain == nil {
			return err
		}
		table := forward.chain.Table
		var bridged, routed bool // our rules so far have accepted this traffic
		visited := map[string]bool{}
		var visit func(chain string) error
		visit = func(chain string) error {
			if chain == "" || visited[chain] || strings.HasPrefix(chain, "KUBE-") {
				return nil
			}
			visited[chain] = true
			rules, err := conn.GetRules(table, &nftables.Chain{Table: table, Name: chain})
			for _, r := range rules {
				inside, outside := overlayEnds(r, bridge, overlay)
				switch name := fmt.Sprintf("%s filter %s", familyName(table), chain); {
				case marked(r, bridge):
					bridged, routed = true, routed || exposed && outside
				case actionOf(r).denies && inside && (routed || bridged && !outside) && !slices.Contains(names, name):
					names = append(names, name)
				case err == nil:
					err = visit(actionOf(r).chain)
				}
			}
			return err
		}
		return visit("FORWARD")
	})
	return names, privilege.Wrap(err, "the packet filter")
}

// overlayEnds reports whether a rule requires an address or interface inside the overlay, and whether it
// requires an address or interface outside.
func overlayEnds(r *nftables.Rule, bridge string, overlay netip.Prefix) (inside, outside bool) {
	addressesAt := []uint32{12, 16} // in the IP header
	if is6(overlay) {
		addressesAt = []uint32{8, 24}
	}
	var load expr.Any
	var mask []byte
	for _, e := range r.Exprs {
		switch e := e.(type) {
		case *expr.Bitwise:
			mask = e.Mask
		case *expr.Cmp:
			var ours bool
			meta, isMeta := load.(*expr.Meta)
			field, isField := load.(*expr.Payload)
			switch {
			case isMeta && (meta.Key == expr.MetaKeyIIFNAME || meta.Key == expr.MetaKeyOIFNAME):
				ours = string(bytes.TrimRight(e.Data, "\x00")) == bridge
			case isField && field.Base == expr.PayloadBaseNetworkHeader && slices.Contains(addressesAt, field.Offset):
				ours = subnetOf(e.Data, mask, overlay.Addr().BitLen()).Overlaps(overlay)
			default:
				continue
			}
			if ours == (e.Op == expr.CmpOpEq) {
				inside = inside || ours
			} else {
				outside = true
			}
		default:
			load, mask = e, nil
		}
	}
	return inside, outside
}

// subnetOf returns the subnet for which a rule compares the leading bytes of an address, or its masked value.
func subnetOf(data, mask []byte, bitLen int) netip.Prefix {
	full, length := make([]byte, bitLen/8), 8*len(data)
	copy(full, data)
	for _, b := range mask {
		length -= bits.OnesCount8(^b)
	}
	addr, _ := netip.AddrFromSlice(full)
	return netip.PrefixFrom(addr, length)
}
