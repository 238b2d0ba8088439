package mesh

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/meshtest"
)

// inCluster returns the configuration of peer i with a cluster ID.
func inCluster(n *meshtest.Network, id string, i int, targets ...int) Config {
	c := inMemory(n, i, targets...)
	c.Cluster = id
	return c
}

func TestClustersRefuseEachOther(t *testing.T) {
	for _, how := range []string{"plain", "password", "same name"} {
		t.Run(how, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				network := meshtest.NewNetwork(time.Millisecond)
				var log logBuffer
				blue, green := inCluster(network, "blue", 1), inCluster(network, "green", 2, 1)
				blue.Nickname = "web"
				green.Log = slog.New(slog.NewTextHandler(&log, nil))
				switch how {
				case "password":
					blue.Password = []byte("shared")
					green.Password = blue.Password
				case "same name":
					green.Name = blue.Name
				}

				recv := &echo{}
				b := start(t, blue, func(r *Router) {
					_, err := r.Join("set", recv)
					require.NoError(t, err)
				})
				synctest.Wait()
				g := start(t, green, func(r *Router) { newSet(t, r, "set", "secret") })
				time.Sleep(55 * time.Minute)

				require.Empty(t, recv.take())
				for _, r := range []*running{b, g} {
					require.Len(t, r.Peers(), 1)
					require.ErrorIs(t, r.Status().Ended[0].Err, ErrOtherCluster)
					require.Less(t, r.Status().Terminations, uint64(35))
				}

				target := g.Status().Targets[0]
				require.True(t, target.Refused)
				require.Equal(t, `peer belongs to another cluster: "web" is in cluster "blue", and this peer is in "green"`, target.Reason)
				require.Equal(t, 1, log.count("another cluster"))
			})
		})
	}
}

// A host restarts in another cluster, while its first cluster still lists its previous run and dials its address.
func TestHostMovesToAnotherCluster(t *testing.T) {
	for _, how := range []string{"still a target", "only a former neighbour", "new name"} {
		t.Run(how, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				network := meshtest.NewNetwork(time.Millisecond)
				first := inCluster(network, "blue", 1)
				if how == "still a target" {
					first.Targets = []string{host(2).String()}
				}
				blue := start(t, first)
				green := start(t, inCluster(network, "green", 3))
				moving := start(t, inCluster(network, "blue", 2, 1))
				time.Sleep(2 * time.Minute)
				require.Len(t, blue.Peers(), 2)

				moving.stop()
				moved := inCluster(network, "green", 2, 3)
				if how == "new name" {
					moved.Name = name(9)
				}
				start(t, moved)
				time.Sleep(time.Hour)

				require.Len(t, blue.Peers(), 1)
				require.Len(t, green.Peers(), 2)
				require.Less(t, blue.Status().Terminations, uint64(40))
				if how == "new name" {
					require.Empty(t, blue.Status().Targets)
				}
			})
		})
	}
}

func TestClustersJoinedByAPeerWithoutID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := meshtest.NewNetwork(time.Millisecond)
		routers := []*running{
			start(t, inCluster(network, "blue", 1)),
			start(t, inCluster(network, "green", 2)),
			start(t, inCluster(network, "", 3, 1, 2)),
			start(t, inCluster(network, "green", 4, 2)),
		}
		requireFullMesh := func() {
			t.Helper()
			time.Sleep(15 * time.Second)
			for _, r := range routers {
				require.Len(t, r.Status().Connections, 3)
			}
		}
		requireFullMesh()

		routers[3].stop()
		routers[3] = start(t, inCluster(network, "green", 4, 2))
		requireFullMesh()
	})
}

func TestInvalidCluster(t *testing.T) {
	_, err := New(Config{Name: name(1), Cluster: strings.Repeat("x", 256)})
	require.ErrorContains(t, err, "Config.Cluster is 256 bytes long")

	_, err = New(Config{Name: name(1), Cluster: "blue", NoDeltas: true})
	require.ErrorContains(t, err, "Config.Cluster needs the protocol extensions")
}
