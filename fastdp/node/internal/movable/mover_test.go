package movable

import (
	"context"
	"net/netip"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/internal/host/guest"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/internal/workload"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

// The hosts of these tests. Only thisHost exists, so calls to the other hosts fail.
const thisHost, otherHost, thirdHost peer.Name = 1, 2, 3

// allMembers is a bus on which every peer is a member.
type allMembers struct{ gossip.Bus }

func (allMembers) Member(name peer.Name) (gossip.Member, bool) {
	return gossip.Member{Name: name}, true
}

// talkingGuests have always sent a frame.
type talkingGuests struct {
	machine.Guests
	announced bool
}

func (*talkingGuests) AwaitFrame(context.Context, guest.Guest) error { return nil }

func (g *talkingGuests) Announce(context.Context, guest.Guest) error {
	g.announced = true
	return nil
}

func (*talkingGuests) Connections([]netip.Addr) ([]machine.Connection, error) { return nil, nil }

func (*talkingGuests) AdoptConnections([]netip.Addr, []machine.Connection) error { return nil }

// A moveRig is a host on which the movable workload vm is parked. Nothing settles vm by itself, so a test
// decides in which order the host sees a record and a request.
type moveRig struct {
	*Mover

	t      *testing.T
	vm     workload.Record
	store  *store.Store
	guests *talkingGuests

	onApply func(workload.Intent) // may be nil
}

func (r *moveRig) Update(_ context.Context, _ string, f func(workload.Record) error) error {
	return f(r.vm)
}

func (r *moveRig) Apply(_ context.Context, att workload.Record, intent workload.Intent) (_ workload.Record, err error) {
	if r.onApply != nil {
		r.onApply(intent)
	}
	r.vm, err = workload.Next(att, intent)
	return r.vm, err
}

func parkedVM() workload.Record {
	return workload.Record{
		ID:       "vm",
		Phase:    workload.Unplugged,
		Identity: workload.Identity{MAC: "02:00:00:00:00:01", Addresses: []netip.Prefix{firstAddr}},
		Lifetime: workload.Lifetime{Keep: true, Born: 10},
	}
}

func withMoveRig(t *testing.T, test func(*testing.T, *moveRig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &moveRig{t: t, vm: parkedVM(), store: openStore(t), guests: new(talkingGuests)}

		node := gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: thisHost, UID: 1})
		c := configOf(node, r.store)
		c.Bus = allMembers{node}
		d, err := Open(c)
		require.NoError(t, err)
		calls, err := rpc.New(rpc.Config{Bus: node, Channel: "calls", Timeout: time.Second})
		require.NoError(t, err)

		r.Mover = NewMover(MoverConfig{
			Directory: d,
			Workloads: r,
			Calls:     calls,
			Guests:    r.guests,
			Guest:     func(workload.Record) guest.Guest { return guest.Guest{} },
			NewDevice: func(string) workload.Device { return workload.Device{} },
			Log:       c.Log,
		})
		r.settle()

		start(t, d.Run, calls.Run)
		node.Start()
		t.Cleanup(r.Close)
		test(t, r)
	})
}

func (r *moveRig) settle() {
	_, err := r.Settle(r.t.Context(), r.vm)
	require.NoError(r.t, err)
}

// learn receives the next term of the workload's record.
func (r *moveRig) learn(edit func(*Record)) {
	record := r.directory.Get("vm")
	record.Term++
	edit(&record)
	r.directory.Learn(encode(record))
}

func (r *moveRig) host() peer.Name { return r.directory.Get("vm").Host }

func moveAway(r *Record) { r.Host = otherHost }

// takeByForce leaves the host as it is, as if the workload had been taken back as well.
func takeByForce(r *Record) { *r = r.forced(r.Born + 1) }

func detach(r *Record) {
	r.Ended = time.Now().UnixMilli()
	r.Identity = Identity{}
}

func TestWorkloadIsHandedOverOnce(t *testing.T) {
	withMoveRig(t, func(t *testing.T, r *moveRig) {
		fetch := func(from peer.Name, take bool) peer.Name {
			_, err := r.handleFetch(t.Context(), from, fetchRequest{ID: "vm", Take: take})
			require.NoError(t, err)
			return r.host()
		}

		require.Equal(t, thisHost, fetch(otherHost, false), "a migration is only being prepared")
		require.Equal(t, otherHost, fetch(otherHost, true))
		require.Equal(t, otherHost, fetch(thirdHost, true))
	})
}

func TestHandoverIsStoredBeforeResponse(t *testing.T) {
	withMoveRig(t, func(t *testing.T, r *moveRig) {
		r.store.Intercept(func() error { return syscall.ENOSPC })

		_, err := r.handleFetch(t.Context(), otherHost, fetchRequest{ID: "vm", Take: true})
		require.ErrorIs(t, err, syscall.ENOSPC)
	})
}

func TestPlanMovesNothing(t *testing.T) {
	withMoveRig(t, func(t *testing.T, r *moveRig) {
		r.learn(moveAway)

		_, _, err := r.Plan(t.Context(), r.vm, workload.Request{})
		require.ErrorContains(t, err, "does not hand it over")

		_, move, err := r.Plan(t.Context(), r.vm, workload.Request{Force: true})
		require.NoError(t, err)
		require.Equal(t, []netip.Prefix{firstAddr}, move.Source.Addresses)
		require.Equal(t, otherHost, r.host())
	})
}

func TestRequestFailsIfWorkloadMovesMeanwhile(t *testing.T) {
	withMoveRig(t, func(t *testing.T, r *moveRig) {
		r.learn(moveAway)

		_, err := r.Publish(t.Context(), r.vm, nil)
		require.ErrorIs(t, err, workload.ErrElsewhere)
	})
}

func TestSuccessorIsYoungerWhateverClocksSay(t *testing.T) {
	withMoveRig(t, func(t *testing.T, r *moveRig) {
		tomorrow := time.Now().Add(24 * time.Hour).UnixMilli()
		r.learn(func(record *Record) { record.Born = tomorrow })

		require.Greater(t, r.directory.Birth("vm"), tomorrow)
	})
}

func TestOutdatedCopyAttractsNoTraffic(t *testing.T) {
	for _, test := range []struct {
		name      string
		edit      func(*Record)
		announced bool
	}{
		{"current", func(*Record) {}, true},
		{"moved", moveAway, false},
		{"taken by force", takeByForce, false},
	} {
		withMoveRig(t, func(t *testing.T, r *moveRig) {
			r.vm.Phase = workload.Running
			r.learn(test.edit)

			require.NoError(t, r.awaitGuest(t.Context(), r.vm))
			require.Equal(t, test.announced, r.guests.announced, test.name)
		})
	}
}

func TestLostCopyDoesNotArrive(t *testing.T) {
	withMoveRig(t, func(t *testing.T, r *moveRig) {
		r.vm.Phase = workload.Incoming
		r.learn(moveAway)
		r.learn(takeByForce)

		require.NoError(t, r.welcome(t.Context(), r.vm))
		require.Equal(t, otherHost, r.host())
	})
}

// TestArrivalStoresTheTermFirst checks the two orders of an arrival. After a crash, a running workload
// without its term would be closed. If the previous host heard first, the names would not resolve.
func TestArrivalStoresTheTermFirst(t *testing.T) {
	withMoveRig(t, func(t *testing.T, r *moveRig) {
		r.vm.Phase = workload.Incoming
		r.learn(moveAway)

		r.onApply = func(intent workload.Intent) {
			if _, arrives := intent.(workload.Arrive); !arrives {
				return
			}
			current := r.directory.Encoded("vm")
			published, _ := r.directory.shared.Get(recordKey + "vm")
			require.Equal(t, thisHost, r.host())
			require.NotEqual(t, []byte(current), published)
		}

		require.NoError(t, r.welcome(t.Context(), r.vm))
		require.Equal(t, workload.Running, r.vm.Phase)
	})
}

// TestDecide lists what a record with the same ID may and may not do to a running workload.
func TestDecide(t *testing.T) {
	running := parkedVM()
	running.Phase = workload.Running

	// unrelated gives the record to a workload whose host did not know ours.
	unrelated := func(born int64) func(*Record) {
		return func(r *Record) {
			other := parkedVM()
			other.Born = born
			other.MAC = "02:00:00:00:00:02"

			host := r.Host
			*r = Record{}.successor(other)
			r.Host = host
		}
	}
	reused := func(r *Record) {
		next := parkedVM()
		next.Born = 20
		*r = r.successor(next)
		r.Host = otherHost
	}
	rewrittenBy07 := func(r *Record) { r.Lineage = nil }

	for _, test := range []struct {
		name  string
		edits []func(*Record)
		want  action
	}{
		{"current", nil, doExchange},
		{"moved", []func(*Record){moveAway}, doDepart},
		{"detached", []func(*Record){detach}, doDepart},
		{"forced", []func(*Record){moveAway, takeByForce}, doDepart},
		{"forced and detached", []func(*Record){moveAway, takeByForce, detach}, doDepart},
		{"forced and detached by 0.7", []func(*Record){moveAway, takeByForce, detach, rewrittenBy07}, doDepart},
		{"detached, and the ID used again", []func(*Record){reused}, doDepart},
		{"younger stranger that was detached", []func(*Record){moveAway, unrelated(20), detach}, doPublish},
		{"younger stranger that 0.7 has detached", []func(*Record){moveAway, unrelated(20), detach, rewrittenBy07}, doPublish},
		{"older stranger that was detached", []func(*Record){moveAway, unrelated(5), detach}, doPublish},
		{"older stranger on this host", []func(*Record){unrelated(5)}, doPublish},
		{"older stranger elsewhere", []func(*Record){moveAway, unrelated(5)}, doReport},
		{"younger stranger elsewhere", []func(*Record){moveAway, unrelated(20)}, doReport},
	} {
		r := Record{}.successor(running)
		r.Host = thisHost
		for _, edit := range test.edits {
			edit(&r)
		}
		require.Equal(t, test.want, decide(running, r, thisHost), test.name)
	}
}

func TestLineageIsBounded(t *testing.T) {
	var r Record
	att := parkedVM()
	for range 3 * maxLineage {
		att.Born++
		r = r.successor(att)
	}

	require.Len(t, r.Lineage, maxLineage)
	require.True(t, r.succeeds(parkedVM()), "a parked workload from an old backup")
}
