package nodetest_test

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/backup"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

var backupHosts = []string{"a", "b", "c"}

// dualStackCluster returns three empty hosts. Clusters of one generation have the same peer names.
// The IPv6 range is derived from those names if range6 is zero.
func dualStackCluster(t *testing.T, generation int, range6 netip.Prefix) *cluster {
	c := &cluster{nodetest.NewNetwork(t, time.Millisecond), t, map[string]*node.Node{}}
	for _, host := range backupHosts {
		c.Host(host)
	}

	for i, host := range backupHosts {
		tune := func(s *node.Settings) {
			s.Mesh.Name = 2<<40 | peer.Name(generation<<8|(1+(i+generation)%3))
			s.IPAM6.Range = range6
		}
		n, err := c.Host(host).Join(t.Context(), node.Config{Password: "secret", Peers: backupHosts, IPv6: true, Tune: tune})
		require.NoError(t, err)
		c.nodes[host] = n
	}

	time.Sleep(5 * time.Second)
	return c
}

// export returns a backup that has been through its JSON encoding.
func (c *cluster) export(host string) (saved backup.Cluster) {
	time.Sleep(time.Second) // for gossip
	exported, err := c.nodes[host].Export(c.t.Context())
	require.NoError(c.t, err)

	data, err := json.Marshal(exported)
	require.NoError(c.t, err)
	require.NoError(c.t, json.Unmarshal(data, &saved))
	return saved
}

// apply returns one line for each item that is not unchanged.
func (c *cluster) apply(host string, saved backup.Cluster, o backup.Options) (lines string) {
	results, err := c.nodes[host].Apply(c.t.Context(), saved, o)
	assert.NoError(c.t, err)

	for _, r := range results {
		if r.Outcome != backup.Unchanged {
			lines += fmt.Sprintf("%s %s: %s\n", r.Outcome, r.Item, r.Detail)
		}
	}
	return lines
}

// applyFully is like apply, but expects that every item exists afterwards.
func (c *cluster) applyFully(host string, saved backup.Cluster, o backup.Options) string {
	lines := c.apply(host, saved, o)
	assert.NotRegexp(c.t, "(?m)^(failed|differs)", lines)
	return lines
}

// declareEverything uses each kind of item, and returns the workloads by their host.
func (c *cluster) declareEverything() map[string]node.Workload {
	c.createShop()
	db := c.attach("a", node.Request{
		ID: "db", TAP: true, DHCP: true, Owner: 1000, Queues: 4, Keep: true, Network: "shop", Names: []string{"db"}, DefaultRoute: true,
		AllowFrom: mustParse(c.t, "web:5432"), AllowTo: mustParse(c.t, "none,@refuse"), Labels: map[string]string{"team": "x"},
	})
	job := c.attach("c", node.Request{
		ID: "job", Keep: true, Hairpin: true, Router: true, FallbackRoute: true, Routes: node.NoRoutes, AllowAddresses: []netip.Prefix{floatingAddress},
	})
	c.attach("c", node.Request{ID: "transient"})

	// After the move, the IPv6 address is in the block of another host.
	c.attach("c", node.Request{
		ID: "web", TAP: true, Movable: true, Network: "shop", Names: []string{"web"}, Service: "front",
		AllowFrom: mustParse(c.t, db.Addresses[1].Addr().String()),
	})
	web := c.migrate("web", "b")

	c.addRoute("a", node.Route{Prefix: netip.MustParsePrefix("0.0.0.0/0"), Network: "shop"})
	c.addRoute("b", node.Route{Prefix: netip.MustParsePrefix("192.168.8.0/24"), NoMasquerade: true, Inbound: true})
	c.addRoute("c", node.Route{Prefix: officeLAN})
	require.NoError(c.t, c.nodes["c"].RemoveRoute(c.t.Context(), node.Route{Prefix: officeLAN}))

	require.NoError(c.t, c.nodes["b"].Unrestrict(c.t.Context(), node.Route{}))

	names := []backup.Name{{Name: "printer", Address: printer}}
	c.applyFully("b", backup.Cluster{Version: 1, Hosts: []backup.Host{{Nickname: "b", Names: names}}}, backup.Options{})

	return map[string]node.Workload{"a": db, "b": web, "c": job}
}

func TestBackupRestoresALostCluster(t *testing.T) {
	for generation, name := range []string{"same peer names", "new peer names"} {
		t.Run(name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { testLostCluster(t, generation) }) })
	}
}

func testLostCluster(t *testing.T, generation int) {
	old := dualStackCluster(t, 0, netip.Prefix{})
	workloads := old.declareEverything()
	saved := old.export("a")
	require.Equal(t, saved, old.export("c"))
	require.Len(t, saved.Hosts[2].Workloads, 1, "only kept workloads")

	c := dualStackCluster(t, generation, saved.Range6)
	empty := c.export("a")
	require.Contains(t, c.applyFully("a", saved, backup.Options{DryRun: true}), "created workload db")
	require.Equal(t, empty, c.export("a"))

	var wg sync.WaitGroup
	for _, host := range backupHosts {
		wg.Go(func() { c.applyFully(host, saved, backup.Options{}) })
	}
	wg.Wait()

	restored := c.export("b")
	for i := range restored.Hosts {
		restored.Hosts[i].Peer = saved.Hosts[i].Peer
	}
	require.Equal(t, saved, restored)
	require.True(t, restored.Hosts[1].Unrestricted)
	require.True(t, restored.Hosts[2].RestrictInbound, "a former gateway")
	require.False(t, restored.Hosts[2].Restricted, "nobody has turned its warning off")
	require.Contains(t, restored.Hosts[0].Routes[0].Closed, officeLAN, "a removed route stays closed")

	kept := func(w node.Workload) string {
		return fmt.Sprint(w.Addresses, w.MAC, w.Network, w.Names, w.Service, w.Labels, w.AllowFrom, w.AllowTo,
			w.Movable, w.Hairpin, w.Router, w.Routes, w.Gateway.IsValid())
	}
	for host, w := range workloads {
		require.Empty(t, c.apply(host, saved, backup.Options{}))
		parked, _ := c.nodes[host].Workload(w.ID)
		require.True(t, parked.Unplugged)

		resumed := c.attach(host, node.Request{ID: w.ID, TAP: w.TAP})
		require.Equal(t, kept(w), kept(resumed))
		require.Empty(t, c.apply(host, saved, backup.Options{}))
		require.Equal(t, old.Host(host).Restrictions().Lifted, c.Host(host).Restrictions().Lifted)
		require.Empty(t, c.nodes[host].Status().IPAM6.Duplicates)
	}

	db, web := workloads["a"], workloads["b"]
	require.Equal(t, addrsOf(db), c.Host("b").Resolve(web, "db"), "the shared gateway is the same")
	for port, denied := range map[uint16]bool{5432: false, 22: true} {
		connection := allow.Connection{Source: addrsOf(web)[0], Destination: addrsOf(db)[0], Protocol: allow.TCP, Port: port}
		require.Equal(t, denied, c.Decide(connection).Denied)
	}

	for _, host := range backupHosts {
		for _, own := range c.nodes[host].HostInterfaces() {
			require.NotContains(t, own.Addresses, web.Addresses[1])
			require.NotContains(t, own.Addresses, db.Addresses[1])
		}
	}
	c.migrate("web", "a")
}

func TestBackupWithAnotherIPv6Range(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old := dualStackCluster(t, 0, netip.Prefix{})
		old.declareEverything()
		saved := old.export("a")

		c := dualStackCluster(t, 1, netip.Prefix{})
		_, err := c.nodes["a"].Apply(t.Context(), saved, backup.Options{})
		require.ErrorContains(t, err, "range6: the cluster has the IPv6 range")
		require.Empty(t, c.export("a").Networks)

		for _, host := range backupHosts {
			c.applyFully(host, saved, backup.Options{RenumberIPv6: true})
			require.Empty(t, c.apply(host, saved, backup.Options{RenumberIPv6: true}))
		}
		require.Equal(t, old.export("a"), saved, "Apply does not modify its argument")

		db := c.attach("a", node.Request{ID: "db", TAP: true}).Addresses[1].Addr()
		web := c.attach("b", node.Request{ID: "web", TAP: true})
		require.True(t, c.export("a").Range6.Contains(db))
		require.Equal(t, mustParse(t, db.String()), web.AllowFrom)
	})
}

func TestExportNamesMissedHosts(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.attach("b", node.Request{ID: "kept", TAP: true, Keep: true})
		c.attach("b", node.Request{ID: "movable", TAP: true, Movable: true, AllowTo: mustParse(t, "none")})
		before := c.export("a")

		c.Host("b").Reboot()
		c.Host("c").Reboot()
		time.Sleep(time.Minute)

		hosts := c.export("a").Hosts
		require.Len(t, hosts, 3)
		require.Empty(t, hosts[0].Missed)
		require.Equal(t, before.Hosts[1].Workloads[1:], hosts[1].Workloads, "every host knows a movable workload")
		require.Equal(t, backup.Host{Nickname: "c", Peer: before.Hosts[2].Peer, Missed: "it is unreachable"}, hosts[2])
	})
}

func TestExportExcusesALeafThatIsAway(t *testing.T) {
	for name, meanwhile := range map[string]func(c *cluster, restartServer func()){
		"at once":       func(*cluster, func()) {},
		"after an hour": func(*cluster, func()) { time.Sleep(time.Hour) },
		"after a restart": func(_ *cluster, restartServer func()) {
			time.Sleep(time.Hour)
			restartServer()
		},
		"without its ranges": func(c *cluster, _ func()) {
			time.Sleep(time.Hour)
			_, err := c.nodes["a"].Parts().IPAM.TakeOver(c.t.Context(), c.presenceOf("laptop").Peer)
			require.NoError(c.t, err)
			time.Sleep(time.Hour)
			require.EqualValues(c.t, "gone", c.presenceOf("laptop").State)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withLaptop(t, func(t *testing.T, c *cluster, restartServer func()) {
				c.attach("laptop", node.Request{ID: "movable", TAP: true, Movable: true})
				time.Sleep(time.Minute)
				c.powerOff("laptop")
				meanwhile(c, restartServer)

				hosts := c.export("a").Hosts
				require.Len(t, hosts, 2)
				require.Empty(t, hosts[0].Missed)
				require.Equal(t, backup.LeafAway, hosts[1].Missed)
				require.Len(t, hosts[1].Workloads, 1)
			})
		})
	}
}

// An export that lacks a leaf's declarations is no evidence that they have ended.
func TestExportWithoutALeafDeletesNothing(t *testing.T) {
	withLaptop(t, func(t *testing.T, c *cluster, _ func()) {
		c.attach("laptop", node.Request{ID: "kept", TAP: true, Keep: true, AllowFrom: mustParse(t, "none")})
		complete := c.export("a")

		c.Cut("a", "laptop")
		time.Sleep(5 * time.Minute)
		partial := c.export("a")
		require.Equal(t, backup.LeafAway, partial.Hosts[1].Missed)
		require.Empty(t, partial.Hosts[1].Workloads)
		require.Equal(t, "it is unreachable", c.export("laptop").Hosts[0].Missed, "a server is never excused")

		c.Heal("a", "laptop")
		time.Sleep(5 * time.Minute)
		require.Empty(t, c.apply("a", partial, backup.Options{}))
		require.Regexp(t, `^differs host .*laptop.*: the export missed this host.*\n$`, c.apply("laptop", partial, backup.Options{}))
		require.Equal(t, complete, c.export("a"))
	})
}

func TestBackupOfManyWorkloads(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		saved := c.export("a")
		for i := range labtest.Size(t, 80, 250) {
			w := declaredGuest(fmt.Sprintf("vm%03d", i), "", fmt.Sprintf("10.%d.1.%d/12", 32+i%16, i))
			w.Labels = map[string]string{"note": strings.Repeat("x", 2000)} // the part needs several pages
			saved.Hosts[1].Workloads = append(saved.Hosts[1].Workloads, w)
		}

		began := time.Now()
		c.applyFully("b", saved, backup.Options{})
		require.Less(t, time.Since(began), 10*time.Second)
		require.Equal(t, saved, c.export("a"))
	})
}

// TestExportBesideOtherPeers adds two peers that ignore requests, as Weave Net and stations do.
func TestExportBesideOtherPeers(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		for nickname, name := range map[string]peer.Name{"weave": 2 << 40, "laptop": peer.StationName(1)} {
			router, err := mesh.New(mesh.Config{
				Name: name, Nickname: nickname, Password: []byte("secret"), Targets: []string{"a"}, Network: c.Host(nickname).TCP(),
			})
			require.NoError(t, err)
			go func() { _ = router.Run(t.Context()) }()
			require.NoError(t, router.WaitSync(t.Context()))
		}

		saved := c.export("a")
		require.Len(t, saved.Hosts, 4, "a station declares nothing")
		require.Equal(t, "weave", saved.Hosts[3].Nickname)
		require.Contains(t, saved.Hosts[3].Missed, "does not answer")
		require.Empty(t, c.apply("a", saved, backup.Options{}))
	})
}

func TestExportKeepsAGuestOutOfTheSuccessorOfItsNetwork(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.createShop()
		guest := c.attach("c", node.Request{ID: "vm", TAP: true, Keep: true, Network: "shop", NoResolver: true})
		absent := c.nodes["c"].Status().Mesh.Name
		c.Host("c").Reboot()
		time.Sleep(time.Minute)

		parts := c.nodes["a"].Parts()
		_, err := parts.IPAM.TakeOver(t.Context(), absent)
		require.NoError(t, err)
		require.NoError(t, parts.Networks.Remove(t.Context(), "shop"))
		_, err = parts.Networks.Create(t.Context(), network.Network{Name: "shop", Subnet: guest.Addresses[0].Masked()})
		require.NoError(t, err)

		c.join("c")
		time.Sleep(time.Minute)
		require.ErrorContains(t, c.export("a").Check(), "hosts[2].workloads[0].network")
	})
}
