package nsrules

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"runtime"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/conntrack"
	"github.com/overweave/overweave/internal/kernel/namespace"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func (s sandbox) apply(e *Engine, services Services) {
	s.Helper()
	e.Update(s.Identity, []Client{{Namespace: s.Ref, Services: services}})
	require.NoError(s, e.Wait(s.Context(), s.Identity))
}

func (s sandbox) generation() uint32 {
	generation, err := nft.Generation(s.ns.Fd())
	require.NoError(s, err)
	return generation
}

// onSelectedKernel runs a test on the stock kernel that OVERWEAVE_GUEST names, if any. It reports
// whether the caller is to continue.
func onSelectedKernel(t *testing.T) bool {
	_, stock := lab.SelectedKernel()
	return !stock || labtest.RequireKernel(t, lab.GuestKernel)
}

// A new engine compares the whole table with its own description, and would correct any difference.
func TestChangesYieldTheWholeTable(t *testing.T) {
	if !onSelectedKernel(t) {
		return
	}

	r, e, s := rand.New(rand.NewPCG(3, 4)), newEngine(t), newSandbox(t)
	var services Services

	for range 40 {
		for range 1 + r.IntN(3) {
			services = services.With(randomService(r))
		}
		for service := range services.All() {
			if r.IntN(4) == 0 {
				services = services.Without(service.Virtual)
			}
		}

		before := s.generation()
		s.apply(e, services)
		after := s.generation()
		require.LessOrEqual(t, after, before+1)

		s.apply(newEngine(t), services)
		require.Equal(t, after, s.generation())

		// An update that fails would fall back to a comparison, which hides the fault.
		other := services.With(randomService(r)).With(randomService(r))
		if services.Len() > 0 {
			require.NoError(t, s.table().Update(func(b *nft.Batch) { changeRules(b, services, other) }))
			require.NoError(t, s.table().Update(func(b *nft.Batch) { changeRules(b, other, services) }))
			s.apply(e, services)
		}
	}
}

func TestBackendsGetEqualShares(t *testing.T) {
	if !onSelectedKernel(t) {
		return
	}

	const flowsPerBackend = 200

	forEachVersion(t, func(r *flowRig) {
		large := []int{101}
		for host := 11; host <= 11+maxSmall+1; host++ {
			large = append(large, host)
		}
		r.set([]int{100, 1, 2, 3}, large, []int{102, 4})
		nfttest.Reload(r.T, r.client.Namespace)

		// Each flow has its own socket, because the datagrams wait for a neighbour and would fill a shared buffer.
		for virtual, backends := range map[int]int{100: 3, 101: len(large[1:]), 102: 1} {
			for port := range backends * flowsPerBackend {
				conn, err := r.client.DialContext(r.Context(), "udp", netip.AddrPortFrom(r.addr(virtual), uint16(1+port)).String())
				require.NoError(r, err)
				_, err = conn.Write([]byte{0})
				require.NoError(r, errors.Join(err, conn.Close()))
			}
		}

		flows := map[netip.Addr]int{}
		require.NoError(r, r.client.Do(func() error {
			return conntrack.Dump(0, func(page []conntrack.Entry) {
				for _, e := range page {
					flows[e.Reply.Source.Addr()]++
				}
			})
		}))
		for _, host := range append(large[1:], 1, 2, 3, 4) {
			require.InDelta(r, flowsPerBackend, flows[r.addr(host)], 90, "more than six standard deviations")
		}
	})
}

// Release 0.9 has a chain for each service, to which a verdict map leads.
func TestChainsOfPreviousReleaseAreReplaced(t *testing.T) {
	if !onSelectedKernel(t) {
		return
	}

	s, services := newSandbox(t), manyServices(50)
	require.NoError(t, s.table().Create(func(b *nft.Batch) {
		b.BaseChain("output", nftables.ChainTypeNAT, nftables.ChainHookOutput, priority)
		b.Set(nftables.Set{Name: "services4", KeyType: nftables.TypeIPAddr, IsMap: true, DataType: nftables.TypeVerdict})
		b.Rule("output", nft.IPv4.Only(), nft.Dispatch("services4", nft.IPv4.Destination))

		for service := range services.All() {
			chain := fmt.Sprintf("service-%x", service.Virtual.AsSlice())
			b.Chain(chain)
			b.Rule(chain, nft.Count())
			b.Add("services4", nftables.SetElement{Key: service.Virtual.AsSlice(), VerdictData: &expr.Verdict{Kind: expr.VerdictGoto, Chain: chain}})
		}
	}))

	before := s.generation()
	s.apply(newEngine(t), services)
	require.Equal(t, before+1, s.generation())

	fresh := newSandbox(t)
	fresh.apply(newEngine(t), manyServices(1))
	require.ElementsMatch(t, fresh.chains(), s.chains())
}

func TestCostOfChangeIgnoresOtherServices(t *testing.T) {
	var allocated []uint64
	for _, n := range []int{50, 3000} {
		e, s, services := newEngine(t), newSandbox(t), manyServices(n)
		s.apply(e, services)

		elements, err := s.table().Elements(mapName(nft.IPv4, 1))
		require.NoError(t, err)
		require.Len(t, elements, n)

		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		for host := range byte(10) {
			s.apply(e, services.With(Service{Virtual: virtual, Backends: backend(2 + host)}))
		}
		runtime.ReadMemStats(&after)
		allocated = append(allocated, after.Mallocs-before.Mallocs)
	}
	require.Less(t, allocated[1], 2*allocated[0])
}

// BenchmarkAttach writes the table of a namespace, and removes it again.
func BenchmarkAttach(b *testing.B) {
	for _, n := range []int{50, 2000} {
		b.Run(fmt.Sprintf("services=%d", n), func(b *testing.B) {
			host, err := labtest.New(b).Host("client")
			require.NoError(b, err)
			ref, err := namespace.Identify(host.Path())
			require.NoError(b, err)

			var e Engine
			defer e.Close()
			clients := []Client{{Namespace: ref, Services: manyServices(n)}}
			b.ReportAllocs()
			for b.Loop() {
				e.Forget(ref.Identity)
				e.Update(ref.Identity, clients)
				require.NoError(b, e.Wait(b.Context(), ref.Identity))
				e.Update(ref.Identity, nil)
				require.NoError(b, e.Wait(b.Context(), ref.Identity))
			}
		})
	}
}
