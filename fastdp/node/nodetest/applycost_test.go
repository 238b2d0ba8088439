package nodetest_test

import (
	"fmt"
	"net/netip"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/backup"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// An itemKind adds the item with an index to a backup that has one host.
type itemKind func(c *backup.Cluster, i int)

// nth returns an address in the /16 prefix a.b.0.0 that is neither the first nor the last of its /24 prefix.
func nth(a, b byte, i int) netip.Addr {
	return netip.AddrFrom4([4]byte{a, b, byte(i / 250), byte(1 + i%250)})
}

func addName(c *backup.Cluster, i int) {
	name := backup.Name{Name: fmt.Sprint("name", i), Address: nth(192, 168, i)}
	c.Hosts[0].Names = append(c.Hosts[0].Names, name)
}

// addSharedName gives each name two addresses.
func addSharedName(c *backup.Cluster, i int) {
	addName(c, i)
	c.Hosts[0].Names[i].Name = fmt.Sprint("name", i/2)
}

func addRoute(c *backup.Cluster, i int) {
	route := backup.Route{Prefix: netip.PrefixFrom(nth(192, 168, i), 32)}
	c.Hosts[0].Routes = append(c.Hosts[0].Routes, route)
}

func addNetwork(c *backup.Cluster, i int) {
	first := netip.AddrFrom4([4]byte{10, byte(40 + i/256), byte(i), 0})
	c.Networks = append(c.Networks, backup.Network{Name: fmt.Sprint("net", i), Subnet: netip.PrefixFrom(first, 24)})
}

func addGuest(c *backup.Cluster, i int) {
	guest := declaredGuest(fmt.Sprint("vm", i), "", netip.PrefixFrom(nth(10, 33, i), 12).String())
	guest.Names = []string{guest.ID}
	c.Hosts[0].Workloads = append(c.Hosts[0].Workloads, guest)
}

func addMovableGuest(c *backup.Cluster, i int) {
	addGuest(c, i)
	c.Hosts[0].Workloads[i].Movable = true
}

// backupOf returns a backup in which host a has count items.
func backupOf(add itemKind, count int) backup.Cluster {
	c := backup.Cluster{Version: backup.Version, Hosts: []backup.Host{{Nickname: "a"}}}
	for i := range count {
		add(&c, i)
	}
	return c
}

// TestApplyCostIsLinear counts allocated bytes, which do not depend on the machine's load.
func TestApplyCostIsLinear(t *testing.T) {
	labtest.Heavy(t)
	for name, add := range map[string]itemKind{"names": addName, "shared names": addSharedName, "guests": addGuest, "movable guests": addMovableGuest} {
		t.Run(name, func(t *testing.T) {
			small := bytesOfApply(t, backupOf(add, 60))
			large := bytesOfApply(t, backupOf(add, 600))
			t.Logf("60 items: %d bytes, 600 items: %d bytes", small, large)
			require.Less(t, large, 15*small)
		})
	}
}

func bytesOfApply(t *testing.T, saved backup.Cluster) uint64 {
	var before, after runtime.MemStats
	inCluster(t, func(t *testing.T, c *cluster) {
		// An address in the range of another host adds an entry to the ring, which costs more as the
		// ring grows. The guests' addresses are in the first range.
		owner := c.nodes["a"].Parts().IPAM.Status().Entries[0].Nickname
		saved.Hosts[0].Nickname = owner

		runtime.ReadMemStats(&before)
		results, err := c.nodes[owner].Apply(t.Context(), saved, backup.Options{})
		time.Sleep(time.Second) // for the work of all hosts that follows
		runtime.ReadMemStats(&after)

		requireCreated(t, results, err)
	})
	return after.TotalAlloc - before.TotalAlloc
}

func TestAppliedNamesSurviveAKill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		host := nodetest.NewNetwork(t, 0).Host("a")
		n, err := host.Join(t.Context(), node.Config{Password: "secret"})
		require.NoError(t, err)
		_, err = n.Apply(t.Context(), backupOf(addName, 600), backup.Options{})
		require.NoError(t, err)

		host.Kill()
		n, err = host.Join(t.Context(), node.Config{Password: "secret"})
		require.NoError(t, err)
		require.Len(t, n.Parts().Names.Entries(), 600)
	})
}

// BenchmarkApply applies a backup to a new node, and closes the node so that deferred work counts too.
func BenchmarkApply(b *testing.B) {
	for _, kind := range []struct {
		name  string
		add   itemKind
		count int
	}{
		{"names", addName, 60},
		{"shared-names", addSharedName, 60},
		{"routes", addRoute, 12},
		{"networks", addNetwork, 30},
		{"guests", addGuest, 60},
		{"movable-guests", addMovableGuest, 60},
	} {
		for _, count := range []int{kind.count, 10 * kind.count} {
			b.Run(fmt.Sprintf("%s/%d", kind.name, count), func(b *testing.B) {
				benchmarkApply(b, backupOf(kind.add, count))
			})
		}
	}
}

func benchmarkApply(b *testing.B, saved backup.Cluster) {
	b.ReportAllocs()
	for b.Loop() {
		b.StopTimer()
		n, err := nodetest.NewNetwork(b, 0).Host("a").Join(b.Context(), node.Config{Password: "secret"})
		require.NoError(b, err)
		b.StartTimer()

		results, err := n.Apply(b.Context(), saved, backup.Options{})
		requireCreated(b, results, err)
		require.NoError(b, n.Close())
	}
}

func requireCreated(t testing.TB, results []backup.Result, err error) {
	require.NoError(t, err)
	require.NotEmpty(t, results)
	for _, r := range results {
		require.Equal(t, backup.Created, r.Outcome, r)
	}
}
