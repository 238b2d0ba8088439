package nodetest_test

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/ipam"
)

// TestFixedAddressMoves asks for the address of a workload on another host. It moves at once if the workload has
// stopped, and never while the workload runs.
func TestFixedAddressMoves(t *testing.T) {
	for _, addr := range []string{"10.32.0.42/12", "fd01::42/64"} {
		for name, stop := range map[string]func(*cluster){
			"exited":    func(c *cluster) { c.Host("a").RemoveNetNS("db") },
			"unplugged": func(c *cluster) { require.NoError(c.t, c.nodes["a"].Unplug(c.t.Context(), "db")) },
		} {
			t.Run(addr+" "+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := &cluster{nodetest.NewNetwork(t, time.Millisecond), t, map[string]*node.Node{}}
					a, b := c.Host("a"), c.Host("b")
					for host, peer := range map[string]string{"a": "b", "b": "a"} {
						n, err := c.Host(host).Join(t.Context(), node.Config{Password: "secret", Peers: []string{peer}, IPv6: true})
						require.NoError(t, err)
						c.nodes[host] = n
					}
					time.Sleep(10 * time.Second)
					r := node.Request{ID: "db", NetNS: "db", Addresses: []netip.Prefix{netip.MustParsePrefix(addr)}}
					c.attach("a", r)

					b.AddNetNS("db")
					_, err := c.nodes["b"].Attach(t.Context(), r)
					require.ErrorIs(t, err, ipam.ErrConflict)
					require.Len(t, a.Interfaces("db"), 1)

					stop(c)
					began := time.Now()
					w, err := c.nodes["b"].Attach(t.Context(), r)
					require.NoError(t, err)
					require.Equal(t, r.Addresses, w.Addresses)
					require.Less(t, time.Since(began), time.Second)

					time.Sleep(time.Second) // for the announcement of an IPv6 address
					a.AddNetNS("db")
					_, err = c.nodes["a"].Attach(t.Context(), r)
					require.ErrorIs(t, err, ipam.ErrConflict, "the first host has given up the address")
				})
			})
		}
	}
}
