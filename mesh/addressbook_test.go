package mesh

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/record"
)

// A seededMesh has three peers. Peer 1 is the seed, which is the only target of peers 2 and 3. Peer 3 holds data.
type seededMesh struct {
	t         *testing.T
	net       *meshtest.Network
	configure func(i int, c *Config)
	rs        map[int]*running
}

func newSeededMesh(t *testing.T, configure func(i int, c *Config)) *seededMesh {
	s := &seededMesh{t: t, net: meshtest.NewNetwork(time.Millisecond), configure: configure, rs: map[int]*running{}}
	for i := 1; i <= 3; i++ {
		s.boot(i, nil)
	}

	require.NoError(t, runMap(t, s.rs[3], "map").Set("limit", []byte("100")))
	newSet(t, s.rs[3], "set", "real")
	time.Sleep(time.Minute)
	return s
}

// boot starts a peer with an address book, which may be nil.
func (s *seededMesh) boot(i int, book []byte) *running {
	c := inMemory(s.net, i)
	c.Password = []byte("secret")
	if i > 1 {
		c.Targets = []string{host(1).String()}
	}
	if s.configure != nil {
		s.configure(i, &c)
	}

	s.rs[i] = start(s.t, withRecord(c, record.AddressBook, book))
	return s.rs[i]
}

// shutDown stops peers, and returns their address books.
func (s *seededMesh) shutDown(peers ...int) map[int][]byte {
	books := map[int][]byte{}
	for _, i := range peers {
		s.rs[i].stop()
		books[i] = s.rs[i].stored(record.AddressBook)
	}
	return books
}

func TestRestartedSeedWaitsForItsAddressBook(t *testing.T) {
	for variant, configure := range map[string]func(int, *Config){
		"no target":    nil,
		"own address":  func(_ int, c *Config) { c.Targets = []string{host(1).String()} },
		"no discovery": func(_ int, c *Config) { c.NoDiscovery = true },
		"leaves":       func(i int, c *Config) { c.Leaf = i > 1 },
		"members do not listen": func(i int, c *Config) {
			if i > 1 {
				c.Listen = netip.AddrPort{}
			}
		},
	} {
		t.Run(variant, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSeededMesh(t, configure)
				for _, outage := range []time.Duration{time.Second, time.Minute, 5 * time.Minute, time.Hour} {
					books := s.shutDown(1)
					time.Sleep(outage)
					seed := s.boot(1, books[1])
					m, set := runMap(t, seed, "map"), newSet(t, seed, "set")

					require.NoError(t, syncWithin(t, time.Minute, m.WaitSync))
					value, _ := m.Get("limit")
					require.Equal(t, "100", string(value), outage)

					require.NoError(t, syncWithin(t, time.Minute, set.WaitSync))
					require.Equal(t, gossip.Set{"real"}, set.Value(), outage)
					time.Sleep(time.Minute)
				}
			})
		})
	}
}

func TestRestartedSeedListsItsMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSeededMesh(t, nil)
		books := s.shutDown(1)
		time.Sleep(time.Minute)

		seed := s.boot(1, books[1])
		require.NoError(t, syncWithin(t, time.Second, seed.WaitSync))
		require.Len(t, seed.Members(), 3)

		// With all members found, the first peer of a new channel has nobody to wait for.
		require.NoError(t, syncWithin(t, time.Second, runMap(t, seed, "new").WaitSync))
	})
}

func TestLoneSurvivorStopsWaitingForItsAddressBook(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSeededMesh(t, nil)
		books := s.shutDown(1, 2, 3)
		s.net.Cut(host(1), host(3)) // one host refuses connections, and the other host is silent

		began := time.Now()
		seed := s.boot(1, books[1])
		require.NoError(t, syncWithin(t, time.Minute, runMap(t, seed, "other").WaitSyncReachable))
		require.Equal(t, 2*time.Second, time.Since(began))

		m := runMap(t, seed, "map")
		err := syncWithin(t, 10*time.Second, m.WaitSync)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, name(3).String())

		require.NoError(t, syncWithin(t, time.Minute, m.WaitSync))
		require.Less(t, time.Since(began), 35*time.Second)

		// Members that are known to be gone cause no wait.
		seed.ForgetPeers(name(2), name(3))
		seed = s.boot(1, s.shutDown(1)[1])
		require.NoError(t, syncWithin(t, time.Millisecond, runMap(t, seed, "map").WaitSync))
	})
}

func TestMeshSynchronizesAfterAWeekend(t *testing.T) {
	for _, returning := range [][]int{{3, 1, 2}, {2, 1}} {
		synctest.Test(t, func(t *testing.T) {
			s := newSeededMesh(t, nil)
			books := s.shutDown(1, 2, 3)
			time.Sleep(60 * time.Hour)

			var maps []*gossip.Map
			for _, i := range returning {
				maps = append(maps, runMap(t, s.boot(i, books[i]), "map"))
			}

			began := time.Now()
			for _, m := range maps {
				require.NoError(t, syncWithin(t, time.Minute, m.WaitSync))
			}
			require.Less(t, time.Since(began), 45*time.Second, returning)
		})
	}
}
