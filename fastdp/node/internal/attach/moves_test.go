package attach

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/movable"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/compose/nodeext"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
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
	noGuests
	announced bool
}

func (*talkingGuests) AwaitFrame(context.Context, machine.Guest) error { return nil }

func (g *talkingGuests) Announce(context.Context, machine.Guest) error {
	g.announced = true
	return nil
}

func (*talkingGuests) Connections([]netip.Addr) ([]machine.Connection, error) { return nil, nil }

func (*talkingGuests) AdoptConnections([]netip.Addr, []machine.Connection) error { return nil }

// A moveRig is a host on which the movable workload vm is parked. Its reconciler does not run, so a
// test decides in which order the host sees a record and a request.
type moveRig struct {
	*Moves

	t      *testing.T
	vm     store.Attachment
	guests *talkingGuests
}

func withMoveRig(t *testing.T, test func(*testing.T, *moveRig)) {
	synctest.Test(t, func(t *testing.T) {
		s, err := store.Open(nodeext.Prefix(t.TempDir() + "/"))
		require.NoError(t, err)
		t.Cleanup(func() { _ = s.Close() })

		r := &moveRig{t: t, guests: new(talkingGuests)}
		r.vm = store.Attachment{
			ID: "vm", Port: "port", MAC: "02:00:00:00:00:01", Kept: store.Kept{Keep: true, Born: 10},
			Addresses: []netip.Prefix{netip.MustParsePrefix("10.32.0.1/24")},
		}
		m := newManager(t, Config{Store: s, Known: []store.Attachment{r.vm}})
		m.cfg.Bus = allMembers{m.cfg.Bus}
		m.Moves.guests = r.guests
		r.Moves = m.Moves
		require.NoError(t, r.settle(t.Context(), "vm"))

		var running sync.WaitGroup
		running.Go(func() { _ = r.Directory.Run(t.Context()) })
		running.Go(func() { _ = m.calls.Run(t.Context()) })
		t.Cleanup(running.Wait)
		t.Cleanup(r.close)

		test(t, r)
	})
}

// learn receives the next term of the workload's record.
func (r *moveRig) learn(edit func(*movable.Record)) {
	record := r.Directory.Get("vm")
	record.Term++
	edit(&record)

	encoded, err := json.Marshal(record)
	require.NoError(r.t, err)
	r.Directory.Learn(encoded)
}

func (r *moveRig) host() peer.Name { return r.Directory.Get("vm").Host }

func moveAway(r *movable.Record) { r.Host = otherHost }

// takeByForce leaves the host as it is, as if the workload had been taken back as well.
func takeByForce(r *movable.Record) { r.Born++ }

func detach(r *movable.Record) { r.Ended = time.Now().UnixMilli() }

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
		r.m.cfg.Store.Intercept(func() error { return syscall.ENOSPC })

		_, err := r.handleFetch(t.Context(), otherHost, fetchRequest{ID: "vm", Take: true})
		require.ErrorIs(t, err, syscall.ENOSPC)
	})
}

func TestRequestWaitsForRecordsOfOtherHosts(t *testing.T) {
	withMoveRig(t, func(t *testing.T, r *moveRig) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		_, err := r.prepare(ctx, r.vm, Options{})
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

func TestRequestThatMustNotMoveWorkload(t *testing.T) {
	withMoveRig(t, func(t *testing.T, r *moveRig) {
		prepare := func(o Options) error {
			_, err := r.prepare(t.Context(), store.Attachment{ID: "vm"}, o)
			return err
		}
		squatter := store.Attachment{ID: "squatter", Port: "other", Addresses: r.vm.Addresses}
		require.NoError(t, r.m.Put(squatter))
		require.ErrorIs(t, prepare(Options{}), ipam.ErrConflict)

		host := r.m.cfg.Host.(*fakeHost)
		host.setPort("port", true)
		require.ErrorContains(t, prepare(Options{Incoming: true}), "on this host already")
		host.setPort("port", false)

		r.learn(moveAway)
		require.ErrorIs(t, prepare(Options{Force: true}), ipam.ErrConflict)
		require.NoError(t, r.m.Delete(squatter.ID))

		require.ErrorContains(t, prepare(Options{Force: true, MAC: net.HardwareAddr{2, 0, 0, 0, 0, 9}}), "MAC address")
		require.ErrorContains(t, prepare(Options{Incoming: true}), "does not hand it over")
		require.Equal(t, otherHost, r.host())

		require.NoError(t, prepare(Options{Force: true}))
		require.Equal(t, thisHost, r.host())
		stored, err := r.m.cfg.Store.Attachments()
		require.NoError(t, err)
		require.Len(t, stored, 1)
	})
}

func TestRequestFailsIfWorkloadMovesMeanwhile(t *testing.T) {
	withMoveRig(t, func(t *testing.T, r *moveRig) {
		r.learn(moveAway)
		require.ErrorIs(t, r.commit(t.Context(), r.vm), ErrElsewhere)
	})
}

func TestWorkloadThatWasDetachedElsewhereStaysDetached(t *testing.T) {
	withMoveRig(t, func(t *testing.T, r *moveRig) {
		r.learn(detach)

		require.NoError(t, r.settle(t.Context(), "vm"))
		require.False(t, r.Directory.Get("vm").Live())
		require.Empty(t, r.m.List())
	})
}

func TestSuccessorIsYoungerWhateverClocksSay(t *testing.T) {
	withMoveRig(t, func(t *testing.T, r *moveRig) {
		tomorrow := time.Now().Add(24 * time.Hour).UnixMilli()
		r.learn(func(record *movable.Record) { record.Born = tomorrow })

		require.Greater(t, r.birth("vm"), tomorrow)
	})
}

func TestOutdatedCopyAttractsNoTraffic(t *testing.T) {
	for _, test := range []struct {
		name      string
		edit      func(*movable.Record)
		announced bool
	}{
		{"current", func(*movable.Record) {}, true},
		{"moved", moveAway, false},
		{"taken by force", takeByForce, false},
	} {
		withMoveRig(t, func(t *testing.T, r *moveRig) {
			r.learn(test.edit)

			require.NoError(t, r.awaitGuest(t.Context(), r.vm))
			require.Equal(t, test.announced, r.guests.announced, test.name)
		})
	}
}

func TestLostCopyDoesNotArrive(t *testing.T) {
	withMoveRig(t, func(t *testing.T, r *moveRig) {
		r.vm.Incoming = true
		require.NoError(t, r.m.Put(r.vm))
		r.learn(moveAway)
		r.learn(takeByForce)

		require.NoError(t, r.arrive(t.Context(), r.vm))
		require.Equal(t, otherHost, r.host())
	})
}

// stuckHost cannot remove interfaces.
type stuckHost struct{ machine.Host }

func (stuckHost) Detach(context.Context, string) error { return syscall.EBUSY }

func TestInterfaceThatStaysKeepsItsRecord(t *testing.T) {
	m := newManager(t, Config{Known: []store.Attachment{{ID: "web", Port: "port"}}})
	m.cfg.Host = stuckHost{m.cfg.Host}

	require.ErrorIs(t, m.Detach(t.Context(), "web", false), syscall.EBUSY)
	require.Len(t, m.List(), 1)
}

// A request must not create an interface whose rules have failed.
func TestOnlyUndoContinuesAfterError(t *testing.T) {
	for _, undoing := range []bool{false, true} {
		continued := false
		fail := func() error { return errors.ErrUnsupported }
		next := func() error {
			continued = true
			return nil
		}

		require.Error(t, (&change{undoing: undoing}).run(fail, next))
		require.Equal(t, undoing, continued)
	}
}
