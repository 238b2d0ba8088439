package ipam_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// A sickDisk is a store whose commits can be made to fail or to block.
type sickDisk struct {
	ipam.MemStore
	stalls bool

	mu    sync.Mutex
	cured chan struct{} // nil while the disk is healthy
}

func (d *sickDisk) Commit(c ipam.Change) error {
	d.mu.Lock()
	cured := d.cured
	d.mu.Unlock()
	if cured != nil && !d.stalls {
		return errors.New("no space left on device")
	}
	if cured != nil {
		<-cured
	}
	return d.MemStore.Commit(c)
}

func (d *sickDisk) fallSick() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.cured = make(chan struct{})
}

func (d *sickDisk) recover() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.cured != nil {
		close(d.cured)
		d.cured = nil
	}
}

// withSickDisk runs f with a full and with a stalled disk. It starts host 1 with that disk, still healthy.
func withSickDisk(t *testing.T, tweak func(*ipam.Config), f func(*testing.T, *world, *sickDisk)) {
	for kind, stalls := range map[string]bool{"full": false, "stalled": true} {
		t.Run(kind, func(t *testing.T) {
			inCluster(t, func(t *testing.T, w *world) {
				disk := &sickDisk{stalls: stalls}
				defer disk.recover()
				w.start(1, func(c *ipam.Config) {
					tweak(c)
					c.Store = disk
				})
				f(t, w, disk)
			})
		})
	}
}

func TestSickHostDoesNotBlockReclaim(t *testing.T) {
	bootstrap := soon(seed(1, 2, 3, 4))
	withSickDisk(t, bootstrap, func(t *testing.T, w *world, disk *sickDisk) {
		for i := 2; i <= 4; i++ {
			w.start(i, bootstrap)
		}
		w.pass(time.Minute)
		disk.fallSick()
		w.kill(name(4))
		w.pass(11 * time.Minute)
		w.requireVoters(2, 3)
		require.Len(t, w.nodes[name(2)].Status().Peers, 3)
		commits := w.nodes[name(2)].Status().Commits
		w.pass(3 * time.Minute)
		require.Less(t, w.nodes[name(2)].Status().Commits-commits, uint64(10), "the ballots are not repeated")

		disk.recover()
		w.pass(2 * time.Minute)
		w.requireVoters(1, 2, 3)
		w.requireAllReclaimed()
	})
}

func TestSickHostDoesNotBlockFirstVote(t *testing.T) {
	bootstrap := func(c *ipam.Config) { c.Targets = func() int { return 2 } }
	withSickDisk(t, bootstrap, func(t *testing.T, w *world, disk *sickDisk) {
		disk.fallSick()
		w.start(2, bootstrap)
		n := w.start(3, bootstrap)
		w.pass(3 * time.Second)
		_, err := n.Allocate(w.within(10*time.Second), "x", netip.Prefix{})
		require.NoError(t, err)
	})
}

func TestSickHostDoesNotBlockDonations(t *testing.T) {
	bootstrap := soon(seed(1, 2, 3))
	withSickDisk(t, bootstrap, func(t *testing.T, w *world, disk *sickDisk) {
		w.start(2, bootstrap)
		w.start(3, bootstrap)
		w.pass(20 * time.Second)
		free := w.nodes[name(1)].Status().FreeIPs
		disk.fallSick()
		for i := 10; i < 16; i++ {
			n := w.start(i, func(c *ipam.Config) {
				soon(joining)(c)
				c.Rand = rand.New(rand.NewPCG(uint64(i), 0))
			})
			w.pass(time.Second)
			_, err := n.Allocate(w.within(2*time.Second), fmt.Sprint(i), netip.Prefix{})
			require.NoError(t, err)
		}
		require.GreaterOrEqual(t, w.nodes[name(1)].Status().FreeIPs, free/2, "at most one grant was wasted")
	})
}

// TestSickHostRelaysBroadcasts checks that a sick host holds up neither the broadcast nor its connection.
func TestSickHostRelaysBroadcasts(t *testing.T) {
	bootstrap := soon(seed(1, 2))
	withSickDisk(t, bootstrap, func(t *testing.T, w *world, disk *sickDisk) {
		sender := w.start(2, bootstrap)
		w.pass(20 * time.Second)
		w.bus.Partition([]peer.Name{name(1)})
		w.allocate(sender, "x")
		disk.fallSick()
		msg := sender.Receiver().State().Encode()
		begun := time.Now()
		for range 3 {
			forwarded, err := w.nodes[name(1)].Receiver().OnBroadcast(name(2), msg[0])
			require.NoError(t, err)
			require.Equal(t, msg, forwarded.Encode())
		}
		require.LessOrEqual(t, time.Since(begun), time.Second)
	})
}

// TestSickMajorityDoesNotFence restarts the junior of two hosts while the senior cannot restore its vote.
func TestSickMajorityDoesNotFence(t *testing.T) {
	bootstrap := soon(seed(1, 2))
	withSickDisk(t, bootstrap, func(t *testing.T, w *world, disk *sickDisk) {
		w.start(2, bootstrap)
		w.pass(time.Minute)
		w.kill(name(2))
		w.pass(time.Minute)
		disk.fallSick()
		n := w.start(2, bootstrap)
		for i := range 20 {
			w.pass(time.Minute)
			_, err := n.Allocate(w.within(time.Second), fmt.Sprint(i), netip.Prefix{})
			require.NoError(t, err)
		}
		require.True(t, n.Status().CutOff)
		disk.recover()
		w.pass(2 * time.Minute)
		w.requireAllReclaimed()
	})
}
