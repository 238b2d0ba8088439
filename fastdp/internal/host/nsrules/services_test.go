package nsrules

import (
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// randomService returns one of a few hundred services of both IP versions, with up to 12 backends.
func randomService(r *rand.Rand) Service {
	is4 := r.IntN(2) == 0
	addr := func(subnet, host int) netip.Addr {
		if is4 {
			return netip.AddrFrom4([4]byte{10, 32, byte(subnet), byte(host)})
		}
		return netip.AddrFrom16([16]byte{0: 0xfd, 7: byte(subnet), 15: byte(host)})
	}

	s := Service{Virtual: addr(r.IntN(3), r.IntN(40))}
	for _, host := range r.Perm(20)[:r.IntN(1+r.IntN(13))] {
		s.Backends = append(s.Backends, addr(9, 1+host))
	}
	return s
}

// manyServices returns n services with one backend each.
func manyServices(n int) (s Services) {
	addr := netip.MustParseAddr("10.96.0.0")
	for range n {
		addr = addr.Next()
		s = s.With(Service{Virtual: addr, Backends: []netip.Addr{netip.MustParseAddr("10.32.0.1")}})
	}
	return s
}

func TestServicesBehaveLikeMap(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	var set Services
	model := backendMap{}

	for range 500 {
		old, patched := set, maps.Clone(model)
		for range r.IntN(4) {
			switch s := randomService(r); r.IntN(3) {
			case 0:
				set = set.Without(s.Virtual)
				delete(model, s.Virtual)
			case 1:
				set = set.With(s)
				model[s.Virtual] = s.Backends
			default:
				other := randomService(r)
				set = set.Union(Services{}.With(s).With(other))
				model[s.Virtual] = s.Backends
				model[other.Virtual] = other.Backends
			}
		}
		require.Equal(t, maps.EqualFunc(patched, model, slices.Equal), old.Equal(set))

		for before, after := range old.changes(set) {
			require.Equal(t, patched[before.Virtual], before.Backends)
			delete(patched, before.Virtual)
			if after.exists() {
				patched[after.Virtual] = after.Backends
			}
		}
		require.True(t, maps.EqualFunc(patched, model, slices.Equal))

		var listed []netip.Addr
		for s := range set.All() {
			found, _ := set.Get(s.Virtual)
			require.True(t, slices.Equal(model[s.Virtual], found.Backends))
			listed = append(listed, s.Virtual)
		}
		require.Equal(t, slices.SortedFunc(maps.Keys(model), netip.Addr.Compare), listed)
		require.Equal(t, len(model), set.Len())
	}
}
