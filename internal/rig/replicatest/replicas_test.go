package replicatest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

// firstStale is the number of the first host that is listed but never runs.
const firstStale = 1000

func address(host int) netip.Addr {
	return netip.AddrFrom4([4]byte{10, 0, byte(host >> 8), byte(host)})
}

// A scenario is one start of a set of replicas.
type scenario struct {
	replicas   int
	stale      int           // entries of hosts that are gone; half of them do not respond
	spread     time.Duration // the replicas start within this time
	completeAt time.Time     // before this time, answers are missing or partial
	network    *meshtest.Network
}

// A resolver is the DNS server as one replica sees it.
type resolver struct {
	mesh.Network
	*scenario
	cache  int        // see partial
	random *rand.Rand // a replica looks its name up only once at a time
}

func (r resolver) Resolve(ctx context.Context, name string) ([]netip.Addr, error) {
	var addrs []netip.Addr
	for i := range r.replicas {
		addrs = append(addrs, address(i+1))
	}
	if time.Now().Before(r.completeAt) {
		addrs = r.partial(addrs)
	}
	for i := range r.stale {
		addrs = append(addrs, address(firstStale+i))
	}
	r.random.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
	if r.random.IntN(4) == 0 {
		select {
		case <-time.After(time.Duration(r.random.IntN(3000)) * time.Millisecond):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	if len(addrs) == 0 {
		return nil, &net.DNSError{Err: "no such host", Name: name, IsNotFound: true}
	}
	return addrs, nil
}

// partial keeps only some of the addresses. The replicas are divided among three DNS caches, which makes
// them form separate meshes.
func (r resolver) partial(addrs []netip.Addr) []netip.Addr {
	return slices.DeleteFunc(addrs, func(a netip.Addr) bool { return int(a.As4()[3])%3 != r.cache || r.random.IntN(3) == 0 })
}

// start starts the replicas in random order. If allocate is set, each of them asks for an address as soon
// as it runs. The result of wait lists those addresses.
func (s *scenario) start(t *testing.T, random *rand.Rand, allocate bool) (routers []*mesh.Router, wait func() []netip.Prefix) {
	var engines, requests sync.WaitGroup
	t.Cleanup(engines.Wait)
	given := make([]netip.Prefix, s.replicas)
	for i := range s.replicas {
		router := s.newRouter(t, i+1, random)
		routers = append(routers, router)
		delay := time.Duration(random.Int64N(int64(s.spread) + 1))
		runLater := func(run func(context.Context) error) {
			engines.Go(func() {
				time.Sleep(delay)
				assert.NoError(t, run(t.Context()))
			})
		}
		if allocate {
			a, err := ipam.New(ipam.Config{Bus: router, Universe: netip.MustParsePrefix("10.32.0.0/12"), Store: new(ipam.MemStore)})
			require.NoError(t, err)
			runLater(a.Run)
			requests.Go(func() {
				time.Sleep(delay)
				ctx, cancel := context.WithTimeout(t.Context(), s.spread+2*time.Minute)
				defer cancel()
				prefix, err := a.Allocate(ctx, "replica", netip.Prefix{})
				assert.NoError(t, err)
				given[i] = prefix
			})
		}
		runLater(router.Run)
	}
	return routers, func() []netip.Prefix {
		requests.Wait()
		return given
	}
}

func (s *scenario) newRouter(t *testing.T, host int, random *rand.Rand) *mesh.Router {
	self := address(host)
	for k := 0; k < s.stale; k += 2 {
		s.network.Cut(self, address(firstStale+k))
	}
	router, err := mesh.New(mesh.Config{
		Name:      peer.Name(1 + random.Uint64N(1<<40)),
		Targets:   []string{"replicas.example"},
		Listen:    netip.AddrPortFrom(netip.IPv4Unspecified(), mesh.DefaultPort),
		Network:   resolver{Network: s.network.Host(self), scenario: s, cache: host % 3, random: rand.New(rand.NewPCG(random.Uint64(), 0))},
		Plaintext: true,
	})
	require.NoError(t, err)
	return router
}

// simulate runs one scenario. If the first answers are complete, no address may be given twice. In any case,
// there must be one mesh a minute after the name is complete and the last replica has started.
func simulate(t *testing.T, seed uint64, replicas int, complete bool) {
	random := rand.New(rand.NewPCG(seed, uint64(replicas)))
	s := &scenario{replicas: replicas, network: meshtest.NewNetwork(time.Millisecond), completeAt: time.Now()}
	s.spread = []time.Duration{0, time.Second, 30 * time.Second}[random.IntN(3)]
	s.stale = random.IntN(replicas) // the replicas are still a majority of the entries
	if !complete {
		s.stale = random.IntN(2*replicas + 10)
		s.completeAt = s.completeAt.Add(s.spread + time.Duration(random.IntN(120))*time.Second)
	}
	routers, wait := s.start(t, random, complete)
	time.Sleep(max(s.spread, time.Until(s.completeAt)))

	began := time.Now()
	apart := func(r *mesh.Router) bool { return len(r.Members()) != replicas }
	for slices.ContainsFunc(routers, apart) && time.Since(began) < time.Minute {
		time.Sleep(time.Second)
	}
	assert.False(t, slices.ContainsFunc(routers, apart), "more than one mesh")
	t.Logf("%d stale entries, started within %v: one mesh after %v", s.stale, s.spread, time.Since(began))
	if given := wait(); complete {
		slices.SortFunc(given, netip.Prefix.Compare)
		require.Len(t, slices.Compact(given), replicas, "an address was given twice")
	}
}

// TestSimulation runs 2 to 200 replicas. Only "make soak" lets 200 of them vote, which takes a minute of CPU time.
func TestSimulation(t *testing.T) {
	seeds := labtest.Seeds(t, 1, 5)
	soaking := os.Getenv("OVERWEAVE_SEEDS") != ""
	for _, replicas := range labtest.Size(t, []int{2, 4, 9}, []int{2, 3, 4, 5, 9, 40, 200}) {
		cost := max(1, replicas*replicas/100) // large meshes get fewer seeds
		for _, seed := range seeds[:max(1, len(seeds)/cost)] {
			for _, complete := range []bool{true, false} {
				if complete && replicas == 200 && !soaking {
					continue
				}
				t.Run(fmt.Sprintf("replicas=%d/complete=%t/seed=%d", replicas, complete, seed), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) { simulate(t, seed, replicas, complete) })
				})
			}
		}
	}
}
