package gate

import (
	"testing"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/tchook"
)

func endAll(Flow) Fate { return End }

// requireCutOff checks that no connection with the workload a passes, even if its lists allow it.
func (r *rig) requireCutOff() {
	r.t.Helper()
	require.False(r.t, r.flow(r.a, r.b, allowedPort).request(), "from the workload")
	require.False(r.t, r.flow(r.b, r.a, allowedPort).request(), "to the workload")
	require.False(r.t, r.hostReaches(r.a, allowedPort), "from the host")
	require.False(r.t, r.reachesHost(r.a, r.host.addr4, allowedPort), "to the host")
}

// requireOpen is the opposite of requireCutOff.
func (r *rig) requireOpen() {
	r.t.Helper()
	require.True(r.t, r.flow(r.a, r.b, allowedPort).request(), "from the workload")
	require.True(r.t, r.flow(r.b, r.a, allowedPort).request(), "to the workload")
}

// requireSeal skips a test if the kernel cannot seal the ports of policies, which needs tcx.
func requireSeal(t *testing.T, kind Kind) {
	if kind == Policies && !tchook.HasTCX() {
		t.Skip("the kernel lacks tcx")
	}
}

func TestLostTableCutsPortOff(t *testing.T) {
	forEachKind(t, func(t *testing.T, r *rig, s *testSource) {
		requireSeal(t, s.cfg.Kind)
		s.restrict(r.a, both)

		s.deleteTables(inetTable)
		r.requireCutOff()
		r.repair()
		r.requireOpen()

		// The inet table still judges and releases the packets to the workload.
		s.deleteTables(bridgeTable)
		require.False(t, r.flow(r.a, r.b, allowedPort).request())
		require.False(t, r.flow(r.b, r.a, deniedPort).request())
	})
}

func TestPortReopensOnlyAfterReview(t *testing.T) {
	forEachKind(t, func(t *testing.T, r *rig, s *testSource) {
		requireSeal(t, s.cfg.Kind)
		s.restrict(r.a, both)
		f := r.flow(r.b, r.a, allowedPort)
		require.True(t, f.request())

		// A solicitation needs no label, like a packet that was under way when the table was restored.
		solicitation := icmpv6(r.b.addr6, r.a.addr6, neighbourSolicitation, 255)

		s.deleteTables(inetTable, bridgeTable)
		r.requireCutOff()

		s.restoreTables()
		r.requireCutOff()
		require.False(t, f.response())
		require.False(t, r.passes(r.b, r.a, solicitation))
		require.True(t, r.passes(r.b, r.a, arpRequest(r.b, r.a)))

		s.judge = endAll
		r.repair()
		r.requireOpen()
		require.True(t, r.passes(r.b, r.a, solicitation))
		require.False(t, f.response(), "the review has ended the connection")
	})
}

func TestOnlyAccessRulesEndConnectionsOfHost(t *testing.T) {
	forEachKind(t, func(t *testing.T, r *rig, s *testSource) {
		s.restrict(r.a, both)
		require.True(t, r.hostReaches(r.a, allowedPort))

		ended, err := s.Review(endAll)
		require.NoError(t, err)
		require.Equal(t, map[Kind]int{AccessRules: 1, Policies: 0}[s.cfg.Kind], ended)
	})
}

func TestLapseDuringReviewNeedsAnotherReview(t *testing.T) {
	if !runsHere(t) {
		return
	}
	r := newRig(t, Config{})
	s := r.addSource(AccessRules)
	s.restrict(r.a, both)
	require.True(t, r.flow(r.b, r.a, allowedPort).request())

	s.deleteTables(inetTable)
	s.judge = func(Flow) Fate {
		s.deleteTables(inetTable)
		s.restoreTables()
		return Keep
	}
	r.repair()
	r.requireCutOff()

	s.judge = endAll
	r.repair()
	r.requireOpen()
}

func TestNoReviewWhileRulesAreMissing(t *testing.T) {
	if !runsHere(t) {
		return
	}
	r := newRig(t, Config{})
	s := r.addSource(Policies)
	s.restrict(r.a, both)
	s.deleteTables(inetTable)

	s.rules.AddedEntries = []acl.Entry{{Chain: 99, Class: 1}} // the kernel refuses it
	r.loop.Pass(t.Context(), r.now)
	require.Error(t, s.Err())
	require.Less(t, s.reviewed, s.lapses, "a review now would miss the attempts until the repair")
}

func TestRestartReviewsIfRulesWereMissing(t *testing.T) {
	forEachKind(t, func(t *testing.T, r *rig, s *testSource) {
		requireSeal(t, s.cfg.Kind)
		s.restrict(r.a, both)
		f := r.flow(r.b, r.a, allowedPort)
		require.True(t, f.request())
		s.deleteTables(inetTable, bridgeTable)

		r.restart()
		s = r.addSource(s.cfg.Kind, r.a)
		r.repair() // the source cannot judge yet
		s.restrict(r.a, both)
		r.requireCutOff()

		s.judge = endAll
		r.repair()
		r.requireOpen()
		require.False(t, f.response())
	})
}

func TestRestartKeepsProtectionUntilListsAreLoaded(t *testing.T) {
	forEachKind(t, func(t *testing.T, r *rig, s *testSource) {
		requireSeal(t, s.cfg.Kind)
		s.restrict(r.a, both)

		r.restart()
		s = r.addSource(s.cfg.Kind, r.a)
		r.set(r.a)
		r.repair()
		r.requireOpen()
		require.False(t, r.flow(r.a, r.b, deniedPort).request())
		require.True(t, tchook.AnySealed([]string{"a"}))

		s.restrict(r.a, Restriction{Lost: true})
		r.requireCutOff()

		s.restrict(r.a, Restriction{})
		r.requireOpen()
	})
}

// The judge keeps all connections here, and another program overwrites the marks, so only the list from the
// previous run can stop the connection.
func TestEndedConnectionStaysEndedAfterRestartAndFlush(t *testing.T) {
	if !runsHere(t) {
		return
	}
	r := newRig(t, Config{})
	if !nft.HasConnectionSets() {
		t.Skip("the kernel has only the marks")
	}
	s := r.addSource(Policies)
	s.restrict(r.a, both)
	f := r.flow(r.b, r.a, allowedPort)
	require.True(t, f.request())
	ended, err := s.Review(endAll)
	require.NoError(t, err)
	require.Equal(t, 1, ended)

	r.restart()
	s = r.addSource(Policies, r.a)
	s.restrict(r.a, both)
	r.repair()

	require.NoError(t, nft.NewTable(inetTable, "other", 0).Create(func(b *nft.Batch) {
		b.BaseChain("marks", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, *nftables.ChainPriorityMangle)
		b.Rule("marks", nft.ClearConnectionMark())
	}))
	require.False(t, f.response(), "without the mark")

	s.deleteTables(inetTable, bridgeTable)
	r.repair()
	r.requireOpen()
	require.False(t, f.response(), "after the flush")
}

func TestPacketMustPassBothSources(t *testing.T) {
	if !runsHere(t) {
		return
	}
	r := newRig(t, Config{})
	sources := []*testSource{r.addSource(AccessRules), r.addSource(Policies)}
	for _, s := range sources {
		s.restrict(r.a, both)
	}
	r.requireOpen()

	for _, s := range sources {
		s.deleteTables(inetTable)
		r.requireCutOff()
		r.repair()
		r.requireOpen()
	}
}

// A port has one seal for both sources.
func TestSharedPortReopensOnlyWhenBothSourcesJudge(t *testing.T) {
	if !runsHere(t) {
		return
	}
	r := newRig(t, Config{})
	access, policies := r.addSource(AccessRules), r.addSource(Policies, r.a)
	access.restrict(r.a, both)

	access.deleteTables(inetTable, bridgeTable)
	r.repair()
	r.requireCutOff()

	policies.restrict(r.a, both)
	r.repair()
	r.requireOpen()
}

func TestRunWithoutPoliciesRemovesOnlyTheirSeals(t *testing.T) {
	if !runsHere(t) {
		return
	}
	requireSeal(t, Policies)
	r := newRig(t, Config{})
	access, policies := r.addSource(AccessRules), r.addSource(Policies)
	access.restrict(r.a, both)
	policies.restrict(r.b, both)

	r.restart()
	require.NoError(t, r.keeper.UnsealPolicies(policyTable))
	require.True(t, tchook.AnySealed([]string{"a"}))
	require.False(t, tchook.AnySealed([]string{"b"}))
}
