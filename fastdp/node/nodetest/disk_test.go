package nodetest_test

import (
	"net/netip"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/ipam/network"
)

// A sickHost is host a, with a disk that a test can break.
type sickHost struct {
	*node.Node
	config     node.Config
	store      *store.Store
	containers nodeext.Containers
}

func (c *cluster) startSick(peers ...string) *sickHost {
	h := &sickHost{config: node.Config{Peers: peers}}
	h.config.Ext = nodeext.Options{
		Prefix: nodeext.Prefix(c.t.TempDir() + "/"), Identity: "a",
		Prepare: func(s nodeext.State) (*nodeext.Import, error) {
			h.store = s.(*store.Store)
			return nil, nil
		},
		Built: func(n nodeext.Node) { h.containers = n.Containers },
	}
	h.Node = c.start("a", h.config)
	return h
}

func (h *sickHost) fillDisk() (repair func()) {
	var repaired atomic.Bool
	h.store.Intercept(func() error {
		if repaired.Load() {
			return nil
		}
		return syscall.ENOSPC
	})
	return func() { repaired.Store(true) }
}

func (h *sickHost) stallDisk() (repair func()) {
	repaired := make(chan struct{})
	h.store.Intercept(func() error {
		<-repaired
		return nil
	})
	return func() { close(repaired) }
}

func provokeStoreFailed(t *testing.T, c *cluster) (string, func()) {
	a := c.startSick()
	time.Sleep(10 * time.Second)
	repair := a.fillDisk()
	require.ErrorIs(t, a.Save("test/key", 1), syscall.ENOSPC) // nothing retries this write
	return "", repair
}

func TestSickDiskDelaysNoRules(t *testing.T) {
	for text, breakDisk := range map[string]func(*sickHost) func(){"no space left": (*sickHost).fillDisk, "has stalled": (*sickHost).stallDisk} {
		t.Run(text, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := &cluster{nodetest.NewNetwork(t, time.Millisecond), t, map[string]*node.Node{}}
				c.Host("b").JoinLAN(netip.PrefixFrom(gatewayAddrs["b"], 24), func(netip.Addr) bool { return true })
				a := c.startSick("b")
				c.start("b", node.Config{Peers: []string{"a"}})
				c.create("b", network.Network{Name: "shop"})
				c.addRoute("a", node.Route{Prefix: netip.MustParsePrefix("0.0.0.0/0"), Network: "shop"})
				c.attach("a", node.Request{ID: "web", Service: "web"})
				c.attach("a", node.Request{ID: "client"})
				web := c.attach("b", node.Request{ID: "web", Service: "web"})
				virtual := c.Host("b").Resolve(web, "web")[0]
				repair := breakDisk(a)

				// The exit gateway closes the subnet of another network's route.
				c.addRoute("b", node.Route{Prefix: officeLAN})
				require.NotEmpty(t, c.Host("a").Restrictions().NoExit)

				// Both hosts stop using a backend that has become unhealthy.
				require.NoError(t, a.containers.SetStatus(t.Context(), "web", "", string(node.Unhealthy)))
				time.Sleep(time.Second)
				require.Equal(t, addrsOf(web), c.Host("a").Services("client")[virtual])
				require.Equal(t, addrsOf(web), c.Host("b").Services("web")[virtual])

				go a.Forget("b")
				time.Sleep(10 * time.Second)
				require.Len(t, c.subjects("a", problem.StoreFailed), 1)
				require.Contains(t, a.Status().Problems[0], text)
				require.Empty(t, c.nodes["b"].Status().Problems)

				repair()
				time.Sleep(15 * time.Second)
				require.Empty(t, a.Status().Problems)
				stored, err := a.store.Attachments()
				require.NoError(t, err)
				require.Equal(t, string(node.Unhealthy), stored[len(stored)-1].Health, "the last record belongs to web")
				var restrictions struct{ Closed map[string][]netip.Prefix }
				require.True(t, a.store.Get(store.KeyRestrictions, &restrictions))
				require.NotEmpty(t, restrictions.Closed)
			})
		})
	}
}

func TestRouteIsRefusedOnFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{nodetest.NewNetwork(t, time.Millisecond), t, map[string]*node.Node{}}
		a := c.startSick()
		time.Sleep(10 * time.Second)
		a.fillDisk()
		_, err := a.AddRoute(t.Context(), node.Route{Prefix: officeLAN})
		require.ErrorIs(t, err, syscall.ENOSPC)
		require.Empty(t, a.Status().Routes)
	})
}
