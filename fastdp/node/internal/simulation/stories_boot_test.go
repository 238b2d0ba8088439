package simulation

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/rig/ordinary"
	"github.com/overweave/overweave/ipam"
)

// This file has the ordinary days on which a host starts without its peers.

const (
	shortNight = 8 * time.Hour
	night      = 14 * time.Hour
	weekend    = 62 * time.Hour

	// longPause outlasts the longest wait of a host for its peers.
	longPause = 11 * time.Minute
)

func TestOrdinaryDayFirstHost(t *testing.T) {
	t.Parallel()

	playDay(t, ordinary.FirstHost, "with a quorum of one, for an hour", func(d *day) {
		first, second := addPair(d)
		first.bootstrap = ipam.Consensus(1)
		workAlone(d, first, second, time.Hour)
	})

	// An idle day costs much CPU time. Only this case needs it, because the absent seed owns addresses.
	playDay(t, ordinary.FirstHost, "with both hosts as seeds, for a day", func(d *day) {
		first, second := addPair(d)
		first.bootstrap = ipam.Seed(first.peer, second.peer)
		second.bootstrap = first.bootstrap
		workAlone(d, first, second, ipam.DefaultReclaimAfter+15*time.Minute)
	})

	playDay(t, ordinary.FirstHost, "as the last of two seeds", func(d *day) {
		second, first := addPair(d)
		first.bootstrap = ipam.Seed(first.peer, second.peer)
		second.bootstrap = first.bootstrap
		require.Greater(d.t, first.peer, second.peer)

		// As with "weaver attach NAMESPACE", the namespace supplies the ID.
		d.start(first)
		early := d.newContainer(first, "")
		early.request.ID = ""
		d.run(early)

		d.start(second)
		useTogether(d, append(d.runOnEach([]*machine{second}, ""), early))
	})

	playDay(t, ordinary.FirstHost, "without either, for an hour", func(d *day) {
		first, second := addPair(d)
		d.start(first)
		d.call(first, "learn what the host waits for", awaitExplanation)
		time.Sleep(time.Hour)

		d.start(second)
		apps := d.runOnEach([]*machine{first, second}, "")
		useTogether(d, apps)
	})
}

// addPair adds two monitored hosts that list each other as peers.
func addPair(d *day) (first, second *machine) {
	pair := d.addMachines("host", 2)
	for _, m := range pair {
		m.peers = namesOf(pair)
	}

	d.monitor(pair...)
	return pair[0], pair[1]
}

// workAlone uses the first host for some time before it starts the second host.
func workAlone(d *day, first, second *machine, alone time.Duration) {
	d.start(first)
	early := d.run(d.newContainer(first, ""))
	d.createShop(first)
	d.run(d.newContainer(first, "shop"))
	d.lookUp(d.run(d.newContainer(first, "")), early)
	time.Sleep(alone)

	d.start(second)
	useTogether(d, []*app{early, d.run(d.newContainer(second, ""))})
}

// awaitExplanation waits until the status says why no addresses are allocated.
func awaitExplanation(ctx context.Context, n *node.Node) error {
	for ctx.Err() == nil {
		shown := n.Status().ProblemDetails
		if slices.ContainsFunc(shown, func(p problem.Problem) bool { return p.Code == problem.AllocationPaused }) {
			return nil
		}
		time.Sleep(100 * time.Millisecond)
	}
	return errors.New("the status gives no reason")
}

// useTogether lets the first app use all other apps for a minute.
func useTogether(d *day, apps []*app) {
	for _, server := range apps[1:] {
		d.converse(apps[0], server)
	}
	time.Sleep(time.Minute)

	for _, server := range apps[1:] {
		d.lookUp(apps[0], server)
	}
}

// A lab is three monitored hosts, each with a container and a kept guest.
type lab struct {
	hosts              []*machine
	containers, guests []*app // by host
}

func newLab(d *day) lab {
	d.patience = 2 * longPause // so that the report shows how long a host waits for its peers

	l := lab{hosts: d.found("host", 3)}
	l.containers = d.runOnEach(l.hosts, "")
	for _, m := range l.hosts {
		l.guests = append(l.guests, d.run(d.newGuest(m)))
	}

	d.monitor(l.hosts...)
	time.Sleep(time.Minute)
	return l
}

// boot boots a host, and starts its workloads in the background.
func (l lab) boot(d *day, index int, starting *sync.WaitGroup) {
	d.boot(l.hosts[index])
	starting.Go(func() { d.tryRun(l.containers[index]) })
	starting.Go(func() { d.tryRun(l.guests[index]) })
}

// morning boots the hosts in some order with a pause after each, and then uses the workloads.
func (l lab) morning(d *day, pause time.Duration, order ...int) {
	var starting sync.WaitGroup
	for _, index := range order {
		l.boot(d, index, &starting)
		time.Sleep(pause)
	}

	starting.Wait()
	useTogether(d, l.containers)
}

func TestOrdinaryDayPowerOff(t *testing.T) {
	t.Parallel()

	for _, c := range []struct {
		name       string
		off, pause time.Duration
		order      []int
	}{
		{name: "8 hours, one host at a time", off: shortNight, pause: longPause, order: []int{0, 2, 1}},
		{name: "14 hours, all hosts together", off: night, order: []int{0, 1, 2}},
		{name: "14 hours, one host at a time", off: night, pause: longPause, order: []int{1, 0, 2}},
		{name: "a weekend, all hosts together", off: weekend, pause: 5 * time.Second, order: []int{1, 2, 0}},
		{name: "a weekend, one host at a time", off: weekend, pause: longPause, order: []int{2, 1, 0}},
	} {
		playDay(t, ordinary.PowerOff, c.name, func(d *day) {
			l := newLab(d)
			d.shutDown(l.hosts...)
			time.Sleep(c.off)
			l.morning(d, c.pause, c.order...)
		})
	}

	playDay(t, ordinary.PowerOff, "a weekend, and a new host comes first", newHostOnMonday)
}

// newHostOnMonday tries a new host without peers, so that it has its own address ring when the lab returns.
// The guests start last, when that ring has had every chance to hand out their addresses.
func newHostOnMonday(d *day) {
	l := newLab(d)
	d.shutDown(l.hosts...)
	time.Sleep(weekend)

	newcomer := d.addMachines("new", 1)[0]
	d.start(newcomer)
	d.run(d.newContainer(newcomer, ""))

	early := l.hosts[2]
	early.peers = append(early.peers, newcomer.Name)
	d.boot(early)
	time.Sleep(15 * time.Minute)
	d.drain(newcomer)
	for range 5 {
		d.runOnEach([]*machine{early, newcomer}, "")
	}

	d.boot(l.hosts[0])
	d.boot(l.hosts[1])
	for _, guest := range l.guests {
		d.run(guest)
	}
	useTogether(d, l.guests)
}

func TestOrdinaryDayOfflineBoot(t *testing.T) {
	t.Parallel()

	for _, c := range []struct {
		name                     string
		off, offline, clockError time.Duration
	}{
		{name: "after a minute", off: time.Minute, offline: longPause},
		{name: "after 14 hours", off: night, offline: longPause},
		{name: "after a weekend", off: weekend, offline: 2 * time.Minute},
		{name: "clock a year ahead", off: time.Minute, offline: 2 * time.Minute, clockError: 365 * 24 * time.Hour},
		{name: "clock an hour ahead", off: time.Minute, offline: longPause, clockError: time.Hour},
		{name: "clock an hour behind", off: time.Minute, offline: longPause, clockError: -time.Hour},
		{name: "clock a year behind, network 10 s late", off: time.Minute, offline: 10 * time.Second, clockError: -365 * 24 * time.Hour},
	} {
		playDay(t, ordinary.OfflineBoot, c.name, func(d *day) {
			// The other hosts are off too, because an idle night would cost much CPU time.
			l := newLab(d)
			d.shutDown(l.hosts...)
			time.Sleep(c.off)

			reconnect := d.disconnect(l.hosts[:1], l.hosts[1:])
			l.hosts[0].clockError = c.clockError

			var starting sync.WaitGroup
			for index := range l.hosts {
				l.boot(d, index, &starting)
			}
			time.Sleep(c.offline)

			reconnect()
			starting.Wait()
			useTogether(d, l.containers)
		})
	}
}
