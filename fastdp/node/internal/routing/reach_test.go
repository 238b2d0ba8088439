package routing

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/ipam/network"
)

func TestReach(t *testing.T) {
	const all, docker, lan, whole = "0.0.0.0/0 ", "172.17.0.0/16 ", "172.20.0.0/24 ", "172.16.0.0/12 "
	local := func() ([]netip.Prefix, error) { return []netip.Prefix{netip.MustParsePrefix("172.17.0.1/16")}, nil }
	for name, c := range map[string]struct {
		before, after  string // the selected routes; before is empty for a record of release 0.5 with Specific set
		problem, doubt bool
	}{
		"docker0 goes idle":                {before: all + docker, after: all},
		"a host route goes":                {before: all + "172.20.0.1/32", after: all},
		"only docker0 has ever been there": {before: docker, after: docker},
		"only docker0 is left":             {before: all + docker, after: docker, problem: true},
		"the subnet's route goes":          {before: whole, after: all, problem: true},
		"docker0 does not hide that":       {before: whole + docker, after: all + docker, problem: true},
		"a part goes":                      {before: all + lan, after: all, doubt: true},
		"a default route is added":         {before: lan, after: all + lan},
		"upgrade beside docker0":           {after: all + docker},
		"upgrade without the subnet":       {after: all, problem: true},
	} {
		r := record{Offer: network.Offer{Prefix: netip.MustParsePrefix("172.16.0.0/12")}, Specific: c.before == ""}
		var now reach
		for _, step := range []string{c.before, c.after} {
			var routes []device.HostRoute
			for text := range strings.FieldsSeq(step) {
				routes = append(routes, device.HostRoute{Prefix: netip.MustParsePrefix(text), Usable: true})
			}
			if len(routes) > 0 {
				now, _, _ = reachOf(r.Prefix, routes, local)
				r.advance(now, routes)
			}
		}
		problem, doubt := now.compare(r.Best)
		require.Equal(t, [2]bool{c.problem, c.doubt}, [2]bool{problem != "", doubt != ""}, name)
	}
}
