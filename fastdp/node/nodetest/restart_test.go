package nodetest_test

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/internal/host/gate"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/mesh/overlay"
)

// TestRestartsGoUnnoticed restarts the nodes in turn and at once, and watches the workloads of host a.
func TestRestartsGoUnnoticed(t *testing.T) {
	inOffice(t, []string{"b", "a"}, func(o *office) {
		t, a := o.t, o.Host("a")
		db := o.attach("a", node.Request{ID: "db", AllowFrom: mustParse(t, "web")})
		web := o.attach("c", node.Request{ID: "web", Names: []string{"web"}})
		api := o.attach("b", node.Request{ID: "api", Service: "api"})
		virtual, via := a.Resolve(db, "api"), o.route().Via
		watch := func(d time.Duration) {
			for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
				require.Equal(t, addrsOf(web), a.Resolve(db, "web"))
				require.Equal(t, virtual, a.Resolve(db, "api"))
				require.Equal(t, addrsOf(api), a.Services("db")[virtual[0]])
				require.Equal(t, via, o.nodes["a"].Parts().Networks.Routes()[0].Via)
				require.True(t, o.allows(web, addrsOf(db)[0], 5432))
			}
		}
		closeNode := func(name string) { require.NoError(t, o.nodes[name].Close()) }
		kill := func(name string) { o.Host(name).Kill() }
		for _, stop := range []func(string){kill, closeNode} {
			for _, name := range []string{"a", "b", "c"} {
				stop(name)
				o.join(name)
				watch(2 * time.Second)
			}
			for _, name := range []string{"c", "b", "a"} {
				stop(name)
				time.Sleep(300 * time.Millisecond)
			}
			o.join("a")
			o.join("b")
			watch(8 * time.Second) // longer than the table waits for the third host
			o.join("c")
			watch(2 * time.Second)
		}
	})
}

// TestAddressReusedDuringRestart removes a client while no other node runs, so that no tombstone reports it.
func TestAddressReusedDuringRestart(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		db := c.attach("a", node.Request{ID: "db", AllowFrom: mustParse(t, "web")})
		web := c.attach("b", node.Request{ID: "web", Names: []string{"web"}})
		c.Host("a").Crash()
		c.Host("c").Crash()
		require.NoError(t, c.nodes["b"].Detach(t.Context(), "web"))
		heir := c.attach("b", node.Request{ID: "heir", Addresses: web.Addresses})
		c.Host("b").Crash()
		for _, name := range []string{"b", "c", "a"} {
			c.join(name)
		}
		time.Sleep(time.Second)
		require.Empty(t, c.Host("a").Resolve(db, "web"))
		require.False(t, c.allows(heir, addrsOf(db)[0], 5432))
		time.Sleep(2 * time.Second)
		open := allow.Connection{Source: addrsOf(heir)[0], Destination: addrsOf(db)[0], Protocol: allow.TCP, Port: 5432}
		require.True(t, c.Host("a").LastReviewEnds(gate.Flow{Connection: open, Replied: true}), "the kernel had admitted the heir")
	})
}

func TestNamesAreForgottenWithTheBoot(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		a := c.Host("a")
		c.attach("b", node.Request{ID: "web", Names: []string{"web"}})
		c.Cut("a", "b")
		c.Cut("a", "c")
		remembered := func() []netip.Addr {
			c.join("a")
			addrs, _ := c.nodes["a"].Parts().Names.Lookup("web.weave.local")
			return addrs
		}
		a.Crash()
		require.NotEmpty(t, remembered())
		a.Reboot()
		require.Empty(t, remembered())
	})
}

func TestAnswersSurviveKill(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		api := netip.MustParseAddr("203.0.113.1")
		job := c.attach("a", node.Request{ID: "job", AllowTo: mustParse(t, "example.com")})
		c.SetOutsideName("example.com", time.Minute, api)
		for range 12 { // each lookup extends the answer
			require.NotEmpty(t, c.Host("a").Resolve(job, "example.com"))
			time.Sleep(10 * time.Second)
		}
		c.Host("a").Kill()
		c.join("a")
		require.True(t, c.allows(job, api, 443))
	})
}

// TestHostWithoutTargets restarts a host that the other host has dialed.
func TestHostWithoutTargets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hosts := nodetest.NewNetwork(t, time.Millisecond)
		join := func(name string, peers ...string) *node.Node {
			n, err := hosts.Host(name).Join(t.Context(), node.Config{Plaintext: true, Peers: peers})
			require.NoError(t, err)
			return n
		}
		join("hub")
		a := join("a", "hub")
		time.Sleep(10 * time.Second)
		hosts.Host("hub").Kill()
		a.Parts().Router.Forget("hub") // so that only the hub can restore the connection
		time.Sleep(10 * time.Second)
		hub := join("hub")
		time.Sleep(time.Second) // the mesh plans its attempts a few times a second
		require.Len(t, hub.Parts().Router.Members(), 2)
	})
}

// An outdated FDB entry would make the node remove the kernel's flow for an address that has moved.
func TestCrashDoesNotRestoreEarlierFDB(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		mac := overlay.MAC{2, 0, 0, 0, 0, 1}
		isKnown := func() bool {
			synctest.Wait() // until the router runs
			_, known := c.nodes["a"].Parts().Switch.Forwarder().Station(mac)
			return known
		}

		c.nodes["a"].Parts().Switch.Forwarder().LearnLocal(time.Now(), mac)
		require.NoError(t, c.nodes["a"].Close())
		c.join("a")
		require.True(t, isKnown(), "after an orderly stop")

		time.Sleep(time.Second)
		c.Host("a").Kill()
		c.join("a")
		require.False(t, isKnown(), "after a crash")
	})
}
