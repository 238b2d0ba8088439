package balancer

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestExitRedirectsQueriesForTheHost uses subnets that are not private, as is usual with IPv6. A UDP flow
// that exists before each change of the rules must follow that change.
func TestExitRedirectsQueriesForTheHost(t *testing.T) {
	for family, format := range map[string]string{"ip": "198.18.%d.%d/24", "ip6": "2001:db8:%d::%d/64"} {
		t.Run(family, func(t *testing.T) {
			t.Parallel()
			addr := func(subnet, host int) netip.Prefix { return netip.MustParsePrefix(fmt.Sprintf(format, subnet, host)) }
			gateway, resolver := addr(0, 1).Addr(), addr(1, 1).Addr()
			r, l := &rig{T: t, virtual: resolver}, labtest.New(t)
			client, err := l.Host("client")
			require.NoError(t, err)
			servers := map[string]net.PacketConn{}
			for subnet, name := range []string{"gateway", "host"} {
				server, err := l.Host(name)
				require.NoError(t, err)
				_, err = l.Link(server, client, lab.LinkConfig{A: addr(subnet, 1), B: addr(subnet, 2)})
				require.NoError(t, err)
				servers[name] = r.serve(server, ":53", name)
			}
			query := func() string {
				conn, err := client.DialContext(t.Context(), "tcp", netip.AddrPortFrom(resolver, 53).String())
				require.NoError(t, err)
				defer conn.Close()
				return exchange(conn, nil)
			}
			require.Equal(t, "host", query())

			flow, err := client.DialContext(t.Context(), "udp", netip.AddrPortFrom(resolver, 53).String())
			require.NoError(t, err)
			defer flow.Close()
			await := func(want, when string) {
				t.Helper()
				require.Eventually(t, func() bool {
					// A response that is in flight when the flow moves is lost, so do not wait long for it.
					defer time.AfterFunc(time.Second, func() { _ = flow.SetDeadline(time.Now()) }).Stop()
					return exchange(flow, nil) == want
				}, patience, 20*time.Millisecond, when)
			}
			// The table for services keeps NAT active, so that the flow has a binding while it is not redirected.
			plain := Client{NetNS: client.Path(), Services: services{addr(0, 99).Addr(): {gateway}}}
			confined := plain
			confined.Routes = []Route{{Prefix: netip.PrefixFrom(gateway, 0).Masked(), Via: gateway, Source: addr(0, 2).Addr()}}
			var b Balancer
			require.NoError(t, b.Apply([]Client{plain}))
			await("host", "at first")

			require.NoError(t, b.Apply([]Client{confined}))
			require.Equal(t, "gateway", query())
			await("gateway", "after the rules were added")

			require.NoError(t, b.Apply([]Client{plain}))
			await("host", "after the rules were removed")

			require.NoError(t, b.Apply([]Client{confined}))
			await("gateway", "after the rules were added again")
			require.NoError(t, client.Do(func() error {
				_, err := nft.NewTable(nftables.TableFamilyINet, "overweave-exit", 0).Remove()
				return err
			}))
			flow, err = client.DialContext(t.Context(), "udp", netip.AddrPortFrom(resolver, 53).String())
			require.NoError(t, err)
			defer flow.Close()
			await("host", "without the table")
			b.Forget(client.Path())
			require.NoError(t, b.Apply([]Client{confined}))
			require.Eventually(t, func() bool { return !tracked(t, client, flow) }, patience, 10*time.Millisecond, "after the rules were restored")
			_, err = servers["host"].WriteTo([]byte("late"), flow.LocalAddr())
			require.NoError(t, err)
			await("gateway", "after a late response")
		})
	}
}

// tracked reports whether the conntrack table of a host has an entry for a connection.
func tracked(t *testing.T, h *lab.Host, conn net.Conn) (found bool) {
	assert.NoError(t, h.Do(func() error {
		return conntrack.Dump(0, func(page []conntrack.Entry) {
			found = found || slices.ContainsFunc(page, func(e conntrack.Entry) bool { return e.Original.Source.String() == conn.LocalAddr().String() })
		})
	}))
	return found
}
