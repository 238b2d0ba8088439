package balancer

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestMoreSpecificPrefixWins nests two routes and two subnets of the host alternately.
func TestMoreSpecificPrefixWins(t *testing.T) {
	for _, family := range []struct {
		link   string
		nested []string // from the broadest prefix to a single address
	}{
		{"10.32.%d.%d/24", []string{"172.16.0.0/12", "172.20.0.0/16", "172.20.4.0/22", "172.20.7.0/24", "172.20.7.5/32"}},
		{"fd00:%d::%d/64", []string{"fd07::/32", "fd07:0:1::/48", "fd07:0:1:100::/56", "fd07:0:1:107::/64", "fd07:0:1:107::5/128"}},
	} {
		addr := func(subnet, host int) netip.Prefix {
			return netip.MustParsePrefix(fmt.Sprintf(family.link, subnet, host))
		}
		l := labtest.New(t)
		client, err := l.Host("client")
		require.NoError(t, err)
		for i, name := range []string{"gateway", "host"} {
			router, err := l.Host(name)
			require.NoError(t, err)
			_, err = l.Link(router, client, lab.LinkConfig{A: addr(i, 1), B: addr(i, 2)})
			require.NoError(t, err)
		}
		require.NoError(t, client.Do(func() error { return netlink.RouteAdd(&netlink.Route{Gw: addr(1, 1).Addr().AsSlice()}) }))
		c := Client{NetNS: client.Path()}
		for i, text := range family.nested {
			if p := netip.MustParsePrefix(text); i%2 == 0 {
				c.Routes = append(c.Routes, Route{Prefix: p, Via: addr(0, 1).Addr(), Source: addr(0, 2).Addr()})
			} else {
				c.LAN = append(c.LAN, p)
			}
		}
		var b Balancer
		require.NoError(t, b.Apply([]Client{c}))
		for i, text := range family.nested {
			var routes []netlink.Route
			require.NoError(t, client.Do(func() (err error) {
				routes, err = netlink.RouteGet(netip.MustParsePrefix(text).Addr().AsSlice())
				return err
			}))
			require.Equal(t, addr(i%2, 1).Addr().String(), routes[0].Gw.String(), text)
		}
		conflict := func(lan, route int) string {
			return fmt.Sprintf("its host's subnet %s takes precedence over the route to %s", family.nested[lan], family.nested[route])
		}
		require.ElementsMatch(t, []string{conflict(1, 0), conflict(3, 0), conflict(3, 2)}, b.Conflicts()[client.Path()])
	}
}
