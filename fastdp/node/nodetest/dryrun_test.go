package nodetest_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/backup"
	"github.com/overweave/overweave/fastdp/node/internal/gateway6"
	"github.com/overweave/overweave/fastdp/node/nodetest"
)

// TestApplyRefusesLimitsFirst covers the limits that a file exceeds whatever the cluster has.
func TestApplyRefusesLimitsFirst(t *testing.T) {
	named := func(n backup.Name) backup.Cluster {
		saved := backupOf(addName, 1)
		n.Address = printer
		saved.Hosts[0].Names = append(saved.Hosts[0].Names, n)
		return saved
	}

	inCluster(t, func(t *testing.T, c *cluster) {
		empty := c.export("a")
		for want, saved := range map[string]backup.Cluster{
			`routes\[128\]: too many routes`:  backupOf(addRoute, 140),
			`too many networks`:               backupOf(addNetwork, 1025),
			`names\[1\].* 1 to 63 bytes`:      named(backup.Name{Name: strings.Repeat("x", 64)}),
			`names\[1\].*"a..weave.local."`:   named(backup.Name{Name: "a..weave.local"}),
			`names\[1\].* limit of 254`:       named(backup.Name{Name: strings.Repeat("x.", 125) + "weave.local"}),
			`names\[1\].* owner is 1025 byte`: named(backup.Name{Name: "x", Owner: strings.Repeat("x", 1025)}),
		} {
			for _, o := range []backup.Options{{DryRun: true}, {}} {
				var invalid *backup.FieldError
				_, err := c.nodes["a"].Apply(t.Context(), saved, o)
				require.ErrorAs(t, err, &invalid, want)
				require.Regexp(t, want, invalid.Error())
			}
		}
		require.Equal(t, empty, c.export("a"))
	})
}

// TestDryRunAgreesWithRealRun covers the refusals that depend on the cluster's state or settings.
func TestDryRunAgreesWithRealRun(t *testing.T) {
	prefix := netip.MustParsePrefix
	hostName := backup.Name{Name: "gateway", Address: netip.MustParseAddr("10.99.0.1"), Owner: "weave:expose"}

	for name, tt := range map[string]struct {
		prepare func(*cluster, *backup.Cluster, *backup.Host)
		failed  int
	}{
		"routes beside existing routes": {failed: 2, prepare: func(c *cluster, saved *backup.Cluster, _ *backup.Host) {
			c.addRoute("a", node.Route{Prefix: prefix("172.16.1.0/24")})
			c.addRoute("a", node.Route{Prefix: prefix("172.16.2.0/24")})
			for i := range 128 {
				addRoute(saved, i)
			}
		}},
		"one route in two new networks": {prepare: func(_ *cluster, saved *backup.Cluster, h *backup.Host) {
			for i := range 2 {
				addNetwork(saved, i)
				h.Routes = append(h.Routes, backup.Route{Prefix: officeLAN, Network: saved.Networks[i].Name})
			}
		}},
		"network outside the IPv6 range": {failed: 1, prepare: func(_ *cluster, saved *backup.Cluster, _ *backup.Host) {
			addNetwork(saved, 0)
			saved.Networks[0].Subnet6 = prefix("fd00:99::/64")
		}},
		"network in the range of a stopped host": {failed: 1, prepare: func(c *cluster, saved *backup.Cluster, _ *backup.Host) {
			own := c.nodes["c"].HostInterfaces()[0].Addresses[0]
			around, _ := own.Addr().Prefix(24)
			saved.Networks = []backup.Network{{Name: "shop", Subnet: around}}
			c.Host("c").Reboot()
			time.Sleep(2 * time.Minute)
		}},
		"name of a host without that address": {failed: 1, prepare: func(_ *cluster, _ *backup.Cluster, h *backup.Host) {
			h.Names = []backup.Name{hostName}
		}},
		"name of a host that gets the address": {prepare: func(_ *cluster, _ *backup.Cluster, h *backup.Host) {
			h.Exposed = []backup.Exposure{{Address: netip.PrefixFrom(hostName.Address, 24)}}
			h.Names = []backup.Name{hostName}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				saved := backupOf(nil, 0)
				tt.prepare(c, &saved, &saved.Hosts[0])

				planned := c.outcomes(saved, backup.Options{DryRun: true})
				require.Equal(t, c.outcomes(saved, backup.Options{}), planned)
				require.Equal(t, tt.failed, strings.Count(planned, "failed "), planned)
			})
		})
	}
}

// outcomes applies a backup on host a, and returns the results without their details.
func (c *cluster) outcomes(saved backup.Cluster, o backup.Options) (lines string) {
	results, err := c.nodes["a"].Apply(c.t.Context(), saved, o)
	require.NoError(c.t, err)

	for _, r := range results {
		lines += fmt.Sprintln(r.Outcome, r.Item)
	}
	return lines
}

func TestDryRunCountsExistingNetworks(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.createShop()
		saved := backupOf(addNetwork, 1024)
		for i, n := range saved.Networks { // away from the subnet of shop
			saved.Networks[i].Subnet = netip.PrefixFrom(n.Subnet.Addr(), 30)
		}

		lines := c.apply("a", saved, backup.Options{DryRun: true})
		require.Contains(t, lines, "failed network net1023: the cluster has 1024 networks")
	})
}

func TestDryRunRefusesTheDefaultSubnet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		subnet := netip.MustParsePrefix("10.40.0.0/24")
		c := &cluster{nodetest.NewNetwork(t, time.Millisecond), t, map[string]*node.Node{}}
		n, err := c.Host("a").Join(t.Context(), node.Config{Password: "secret", IPv6: true, Tune: func(s *node.Settings) {
			s.IPAM.DefaultSubnet = subnet
			s.Expose = false
		}})
		require.NoError(t, err)
		c.nodes["a"] = n

		saved := backupOf(addNetwork, 1)
		saved.Networks[0].Subnet = netip.PrefixFrom(subnet.Addr(), 16)
		for _, o := range []backup.Options{{DryRun: true}, {}} {
			require.Contains(t, c.apply("a", saved, o), "covers the default subnet")
		}
	})
}

func TestDryRunRefusesReservedAddresses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := dualStackCluster(t, 0, netip.Prefix{})
		gateway := gateway6.Shared(netip.MustParsePrefix("fd00:99::/64"))
		saved := backupOf(nil, 0)
		saved.Hosts[0].Workloads = []backup.Workload{declaredGuest("one", "", "fe80::7/64"), declaredGuest("two", "", gateway.String())}

		for _, o := range []backup.Options{{DryRun: true}, {}} {
			require.Equal(t, "failed workload one\nfailed workload two\n", c.outcomes(saved, o))
		}
	})
}
