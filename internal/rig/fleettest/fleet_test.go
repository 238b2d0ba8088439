package fleettest

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/network"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
	"github.com/overweave/overweave/mesh/peer"
)

// day is the length of a simulated day, and the reclaim delay.
const day = 30 * time.Minute

// A plan describes a fleet.
type plan struct {
	name               string
	universe           netip.Prefix
	permanent, runners int // runners are the hosts that get replaced
}

// A fleet is a running simulation. One goroutine causes all events.
type fleet struct {
	plan
	t       *testing.T
	rand    *rand.Rand
	bus     *gossiptest.Bus
	log     journal
	traffic atomic.Int64 // the bytes that all hosts have received

	hosts       []*host // oldest first
	serial      int     // numbers the hosts, jobs and containers
	replaced    int
	partitioned bool
	workloads
}

// inFleet founds a fleet in simulated time, and calls history.
func inFleet(t *testing.T, p plan, seed uint64, history func(*fleet)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fleet{plan: p, t: t, rand: rand.New(rand.NewPCG(seed, 86)), workloads: newWorkloads()}
		f.bus = gossiptest.New(gossiptest.Config{Seed: seed, Interval: 5 * time.Minute})
		ctx, cancel := context.WithCancel(context.Background())
		var wg sync.WaitGroup
		wg.Go(func() { _ = f.bus.Run(ctx) }) // fails only if it is called twice
		defer wg.Wait()
		defer cancel()
		defer f.end()
		synctest.Wait()
		for i := range p.permanent + p.runners {
			f.add().permanent = i < p.permanent
		}
		time.Sleep(time.Second)
		for _, h := range f.hosts {
			f.startContainer(h, netip.Prefix{})
		}
		f.shared = f.create(f.hosts[0], "shared")
		history(f)
	})
}

// end stops all hosts, and explains a failure.
func (f *fleet) end() {
	if f.t.Failed() {
		f.t.Logf("latest events:\n%s", strings.Join(f.log.latest(), ""))
		for _, h := range f.hosts {
			s := h.addrs.Status()
			f.t.Logf("%v (%v): %q, not giving: %q, reclaim off: %q, owners: %v", h, h.name, s.State, s.NotGiving, s.ReclaimOff, s.Peers)
		}
	}
	for _, h := range f.hosts {
		h.stop()
	}
}

func (f *fleet) next() int {
	f.serial++
	return f.serial
}

// add starts a new host with a random name.
func (f *fleet) add() *host {
	h := &host{name: peer.Name(1 + f.rand.Uint64N(1<<47)), nickname: fmt.Sprint("host", f.next()), backends: map[string]network.Backend{}}
	f.log.note("%v joins as %v", h, h.name)
	f.start(h)
	f.hosts = append(f.hosts, h)
	return h
}

// join starts a new host, which at once needs an address for itself.
func (f *fleet) join() *host {
	h := f.add()
	f.startContainer(h, netip.Prefix{})
	return h
}

// retire removes a host with its containers. Every second host vanishes without leaving the cluster.
func (f *fleet) retire(h *host) {
	f.replaced++
	if f.replaced%2 == 0 {
		f.leave(h)
		return
	}
	f.log.note("%v vanishes", h)
	f.drop(h)
}

func (f *fleet) leave(h *host) {
	f.log.note("%v leaves", h)
	h.networks.SetBackends(nil)
	require.NoError(f.t, h.addrs.Release(f.t.Context()))
	time.Sleep(time.Second)
	f.drop(h)
}

func (f *fleet) drop(h *host) {
	h.stop()
	f.hosts = slices.DeleteFunc(f.hosts, func(other *host) bool { return other == h })
	maps.DeleteFunc(f.users, func(_ netip.Addr, c *container) bool { return c.host == h })
}

func (f *fleet) runnerHosts() []*host {
	return slices.DeleteFunc(slices.Clone(f.hosts), func(h *host) bool { return h.permanent })
}

func (f *fleet) pick(hosts []*host) *host { return hosts[f.rand.IntN(len(hosts))] }

// pause waits for a random time below limit.
func (f *fleet) pause(limit time.Duration) { time.Sleep(time.Duration(f.rand.Int64N(int64(limit)))) }

// replaceOne replaces a random runner. The new host may start before the others have noticed the loss.
func (f *fleet) replaceOne() {
	f.retire(f.pick(f.runnerHosts()))
	f.pause(30 * time.Second)
	f.join()
}

// replaceAll replaces the runners one after the other, as an autoscaling group does for a new image.
func (f *fleet) replaceAll() {
	for _, h := range f.runnerHosts() {
		f.join()
		f.pause(30 * time.Second)
		f.retire(h)
		time.Sleep(time.Minute)
		f.runJob()
	}
}

// restart restarts the daemons of some hosts together. Their containers keep running.
func (f *fleet) restart(hosts ...*host) {
	f.log.note("%v restart", hosts)
	for _, h := range hosts {
		h.stop()
	}
	f.pause(30 * time.Second)
	for _, h := range hosts {
		f.start(h)
	}
	for _, h := range hosts {
		f.stopContainer(f.startContainer(h, netip.Prefix{}))
	}
}

// partition divides the fleet for some minutes, in which jobs start on both sides.
func (f *fleet) partition() {
	var side []peer.Name
	for _, i := range f.rand.Perm(len(f.hosts))[:1+f.rand.IntN(len(f.hosts)/2)] {
		side = append(side, f.hosts[i].name)
	}
	f.log.note("partition of %v", side)
	f.bus.Partition(side)
	f.partitioned = true
	for range 2 {
		f.pause(time.Minute)
		f.runJob()
	}
	f.log.note("the partition heals")
	f.bus.Heal()
	f.partitioned = false
}

// breakDisk makes the disk of one host full or stalled for some minutes. Meanwhile a host joins, and jobs start.
func (f *fleet) breakDisk() {
	h := f.pick(f.hosts)
	if f.rand.IntN(2) == 0 {
		f.log.note("the disk of %v is full", h)
		h.disk.fill()
	} else {
		f.log.note("the disk of %v stalls", h)
		h.disk.stall()
	}
	f.runJob()
	f.pause(time.Minute)
	visitor := f.join()
	f.runJob()
	f.pause(time.Minute)
	f.log.note("the disk of %v works again", h)
	h.disk.repair()
	f.retire(visitor)
}

// liveDay runs the events of one day, which are evenly spaced and come in a random order. A job starts before each event.
func (f *fleet) liveDay(number int) {
	events := []func(){f.replaceOne, f.replaceOne, f.partition, f.breakDisk}
	if number%30 == 2 {
		events = append(events, f.replaceAll)
	}
	f.rand.Shuffle(len(events), func(i, j int) { events[i], events[j] = events[j], events[i] })
	events = append(events, func() { f.restartNightly(number) })
	start := time.Now()
	for i, event := range events {
		f.runJob()
		event()
		f.probe()
		f.endServices()
		time.Sleep(time.Until(start.Add(day * time.Duration(i+1) / time.Duration(len(events)+1))))
		f.removeNetworks()
	}
	f.checkAgreement()
	f.measure()
	time.Sleep(time.Until(start.Add(day)))
}

// restartNightly restarts the hosts one after the other, and once a week all at once.
func (f *fleet) restartNightly(number int) {
	if number%7 == 3 {
		f.restart(f.hosts...)
		return
	}
	for _, h := range f.hosts {
		f.restart(h)
	}
}
