package rules

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/dns/screen"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/internal/host/gate"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/publicaddr"
	"github.com/overweave/overweave/fastdp/node/internal/rules/answers"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/fastdp/node/nodeext"
)

var (
	own     = netip.MustParseAddr("10.32.0.1")
	inside  = netip.MustParseAddr("10.32.0.2")
	local   = netip.MustParseAddr("192.0.2.1")
	outside = netip.MustParseAddr("198.51.100.1")
)

// fakeKernel records what a Manager tells the gate. These tests read it instead of calling
// Manager.Decide, which first writes all pending changes and so would hide a missing write.
type fakeKernel struct {
	machine.Access

	source   gate.SourceConfig
	opened   map[gate.Answer]bool
	applied  gate.Change // the latest change
	failure  error
	reviewed func(gate.Flow) gate.Fate // the judge of the latest review
}

// localKernel is a kernel whose only address is local.
type localKernel struct{ machine.Kernel }

func (localKernel) IsLocal(addr netip.Addr) bool { return addr == local }

type fakeHost struct {
	machine.Host
	kernel *fakeKernel
}

func (h fakeHost) OpenAccess(c gate.SourceConfig) machine.Access {
	h.kernel.source = c
	return h.kernel
}

func (k *fakeKernel) Prepare(func() []netip.Prefix) error { return nil }
func (k *fakeKernel) Sealed([]string) map[string]bool     { return nil }

func (k *fakeKernel) Apply(c gate.Change) error {
	if c.Reset {
		c = k.source.Rules()
		clear(k.opened)
	}
	k.applied = c
	for _, a := range c.RemovedAnswers {
		delete(k.opened, a)
	}
	for _, a := range c.AddedAnswers {
		k.opened[a] = true
	}
	return k.failure
}

func (k *fakeKernel) Review(judge func(gate.Flow) gate.Fate) (int, error) {
	k.reviewed = judge
	return 0, nil
}

// A rig is a Manager with the workload job, which has no lists yet.
type rig struct {
	*Manager

	t            *testing.T
	fake         *fakeKernel
	job          workload.Record
	kept         []string
	leftShortcut bool
	log          bytes.Buffer
}

func running(id, port string, addrs ...netip.Prefix) workload.Record {
	return workload.Record{
		ID:       id,
		Phase:    workload.Running,
		Identity: workload.Identity{Addresses: addrs},
		Device:   workload.Device{Port: port},
	}
}

func withRig(t *testing.T, test func(*testing.T, *rig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &rig{t: t, job: running("job", "port", netip.PrefixFrom(own, 24))}
		r.start(nil)
		t.Cleanup(func() { _ = r.Close() })
		test(t, r)
	})
}

func (r *rig) start(s *store.Store, running ...workload.Record) {
	r.fake = &fakeKernel{opened: map[gate.Answer]bool{}}
	r.Manager = New(Config{
		Host:          fakeHost{kernel: r.fake},
		Machine:       &machine.Machine{Kernel: localKernel{}},
		Store:         s,
		Kept:          r.kept,
		Running:       running,
		Domain:        "weave.local",
		Range6:        func() netip.Prefix { return netip.Prefix{} },
		IsInside:      func(addr netip.Addr) bool { return addr == inside || addr == local },
		LeaveShortcut: func(context.Context) { r.leftShortcut = true },
		Log:           slog.New(slog.NewTextHandler(&r.log, nil)),
	})
}

func (r *rig) parse(text string) *allow.List {
	list, err := allow.Parse(text)
	require.NoError(r.t, err)
	return list
}

func (r *rig) allowTo(text string) {
	r.job.AllowTo = r.parse(text)
	require.NoError(r.t, r.Set(r.t.Context(), r.job))
}

// resolve gives the workload addresses for api.example.
func (r *rig) resolve(ttl time.Duration, addrs ...netip.Addr) error {
	var records []screen.Record
	for _, addr := range addrs {
		records = append(records, screen.Record{Name: "api.example.", Addr: addr, TTL: ttl})
	}
	return r.Screen(r.job, screen.Query{Name: "api.example."}).Learn(records)
}

// opened returns the addresses that answers have opened in the kernel.
func (r *rig) opened() (addrs []netip.Addr) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for a := range r.fake.opened {
		addrs = append(addrs, a.Peer)
	}
	return addrs
}

func flow(from, to netip.Addr, port uint16) gate.Flow {
	return gate.Flow{Connection: allow.Connection{Source: from, Destination: to, Protocol: allow.TCP, Port: port}, Replied: true}
}

func TestAnswerIsOpenFromResponseUntilExpiry(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.allowTo("api.example")

		require.NoError(t, r.resolve(10*screen.MaxTTL, outside))
		require.Equal(t, []netip.Addr{outside}, r.opened())

		time.Sleep(screen.MaxTTL + time.Minute)
		require.Empty(t, r.opened())

		r.fake.failure = syscall.ENOMEM
		require.ErrorIs(t, r.resolve(time.Minute, outside), syscall.ENOMEM)
	})
}

func TestEvictedAnswerCloses(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.allowTo("api.example")
		require.NoError(t, r.resolve(time.Hour, outside))

		var many []netip.Addr
		for i := range answers.Max {
			many = append(many, netip.MustParseAddr(fmt.Sprint("198.18.", i/256, ".", i%256)))
		}
		require.NoError(t, r.resolve(time.Hour, many...))
		require.NotContains(t, r.opened(), outside)
	})
}

func TestWithdrawnAnswerCloses(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.allowTo("api.example")
		require.NoError(t, r.resolve(time.Hour, outside))

		r.withdrawAnswers("port", r.histories.of("port"), []netip.Addr{outside})
		require.NoError(t, r.Sync(t.Context(), false))
		require.Empty(t, r.opened())
	})
}

func TestNextOwnerOfAddressInheritsNoAnswers(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		other := running("other", "other", r.job.Addresses...)
		other.AllowTo = r.parse("api.example")
		r.allowTo("api.example")
		require.NoError(t, r.resolve(time.Hour, outside))
		require.ErrorContains(t, r.Set(t.Context(), other), "could not tell the two apart")

		r.Remove("port")
		require.NoError(t, r.Set(t.Context(), other))
		require.Empty(t, r.opened())
	})
}

func TestNoAnswerOpensProtectedAddress(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		for _, addr := range append(metadataServices6, netip.AddrFrom16(inside.As16())) {
			require.True(t, r.isProtected(addr), addr)
		}

		// The answer is older than the list.
		unrestricted := r.job
		require.NoError(t, r.resolve(time.Hour, inside, outside))
		r.allowTo("api.example")
		require.Equal(t, []netip.Addr{outside}, r.opened())
		require.True(t, r.Screen(unrestricted, screen.Query{Name: "api.example."}).Restricted, "the record lags behind")
	})
}

func TestProtectedAnswerIsExplained(t *testing.T) {
	const remedy = "add 10.32.0.2 to allow-to"
	for name, setUp := range map[string]func(*rig){
		"answer after the list": func(r *rig) {
			r.allowTo("api.example:443")
			require.NoError(r.t, r.resolve(time.Hour, inside))
		},
		"answer before the list": func(r *rig) {
			require.NoError(r.t, r.resolve(time.Hour, inside))
			r.allowTo("api.example:443")
		},
		"address becomes protected": func(r *rig) {
			r.cfg.IsInside = func(netip.Addr) bool { return false }
			r.allowTo("api.example:443")
			require.NoError(r.t, r.resolve(time.Hour, inside))
			r.cfg.IsInside = func(netip.Addr) bool { return true }
			r.withdrawAnswers("port", r.histories.of("port"), []netip.Addr{inside})
		},
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, func(t *testing.T, r *rig) {
				setUp(r)
				d := r.Decide(flow(own, inside, 443).Connection)
				require.True(t, d.Denied)
				require.Regexp(t, "api.example resolves to this address.*"+remedy, d.Reason)
				require.NotContains(t, r.Decide(flow(own, inside, 22).Connection).Reason, remedy, "the name has no rule for this port")
				require.Regexp(t, "name=api.example .*"+remedy, r.log.String())

				r.log.Reset()
				require.NoError(t, r.resolve(time.Hour, inside))
				require.Empty(t, r.log.String(), "a repeated lookup is not logged")
			})
		})
	}
}

func TestRemedyEndsTheWarning(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.allowTo("api.example:443,10.32.0.2:443,@host:443")
		require.NoError(t, r.resolve(time.Hour, inside, local))
		require.Empty(t, r.log.String())

		r.allowTo("api.example:443")
		require.Contains(t, r.Decide(flow(own, local, 443).Connection).Reason, "add 192.0.2.1 or @host")
	})
}

func TestWithheldAnswersAreLimited(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.allowTo("api.example")
		for i := range 200 {
			require.NoError(t, r.resolve(time.Hour, netip.AddrFrom4([4]byte{169, 254, 0, byte(i)})))
		}
		require.Equal(t, loggedNamesBurst, bytes.Count(r.log.Bytes(), []byte("\n")))
		require.LessOrEqual(t, len(r.histories.of("port").withheld), maxWithheld)
	})
}

func TestRestartOpensNoProtectedAddress(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		s, err := store.Open(nodeext.Prefix(t.TempDir() + "/"))
		require.NoError(t, err)
		defer s.Close()

		// The list was stored, but the saved answers are from the time before it.
		r.start(s, r.job)
		require.NoError(t, r.resolve(time.Hour, inside))
		require.NoError(t, r.Close())
		require.NoError(t, s.Flush())
		r.job.AllowTo = r.parse("api.example")

		r.start(s, r.job)
		require.NoError(t, r.Sync(t.Context(), false))
		require.Empty(t, r.opened())
	})
}

func TestChangeOfInternetTouchesNoList(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		var excluded []netip.Prefix
		r.cfg.Cluster = func() []netip.Prefix { return excluded }
		r.allowTo("@internet:443")

		excluded = []netip.Prefix{netip.MustParsePrefix("2a00:1::/64")}
		require.NoError(t, r.Sync(t.Context(), false))
		require.Equal(t, gate.Change{Update: acl.Update{Internet: new(publicaddr.Except(excluded))}}, r.fake.applied)
	})
}

func TestFirstListEndsConnections(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.job.AllowFrom = r.parse("none")
		r.allowTo("api.example:443")

		require.True(t, r.leftShortcut)
		require.Equal(t, gate.End, r.fake.reviewed(flow(inside, own, 80)))
		require.Equal(t, gate.End, r.fake.reviewed(flow(own, outside, 443)), "no answer has allowed it")
	})
}

// A connection may be older than the memory of its answer, and then gets the benefit of the doubt.
func TestReviewOfConnectionWithoutAnswer(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.allowTo("api.example:443,198.51.100.0/24:443")
		r.allowTo("api.example:443")
		require.Equal(t, gate.End, r.fake.reviewed(flow(own, outside, 443)), "the withdrawn rule may have allowed it")

		afterLapse := r.fake.source.Judge
		require.Equal(t, gate.Keep, afterLapse(flow(own, outside, 443)))
		require.Equal(t, gate.End, afterLapse(flow(own, outside, 22)))
		require.Equal(t, gate.End, afterLapse(flow(own, outside, dnsPort)), "only this host's resolver is exempt")
		require.Equal(t, gate.End, afterLapse(flow(own, inside, 443)))

		attempt := flow(own, outside, 443)
		attempt.Replied = false
		require.Equal(t, gate.End, afterLapse(attempt))
	})
}

func TestAnswersOfMovedWorkload(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.allowTo("api.example")
		require.NoError(t, r.AdoptAnswers("port", []Answer{
			{Name: "api.example.", Addr: outside, TTL: time.Minute},
			{Name: "api.example.", Addr: inside, TTL: time.Minute},
			{Name: "api.example.", Addr: outside.Next(), Target: "malformed.example.", TTL: time.Minute},
		}))
		require.Equal(t, []netip.Addr{outside}, r.opened())
		require.Len(t, r.AnswersOf("port").Valid(), 1)

		time.Sleep(time.Hour)
		require.Empty(t, r.AnswersOf("port").Valid())
	})
}
