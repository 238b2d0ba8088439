package simulation

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/internal/simhost"
	"github.com/overweave/overweave/internal/rig/ordinary"
)

// This file has the ordinary days on which hosts lose their way to a hub.

func TestOrdinaryDayLostUplink(t *testing.T) {
	t.Parallel()

	playDay(t, ordinary.LostUplink, "in a full mesh", func(d *day) {
		centre := d.found("centre", 2)
		site := openSite(d, d.addMachines("office", 2, centre[0]))
		remote := d.run(d.newContainer(centre[1], ""))
		d.converse(site.apps[0], site.apps[1])
		time.Sleep(5 * time.Minute)

		reconnect := d.disconnect(site.hosts, centre)
		site.work(d, time.Hour)

		reconnect()
		time.Sleep(time.Minute)
		useTogether(d, []*app{site.apps[0], remote})
	})

	playDay(t, ordinary.LostUplink, "two idle leaves", func(d *day) {
		hub := d.found("hub", 1)
		site := openSite(d, d.addLeaves("shop", 2, hub...))
		time.Sleep(5 * time.Minute)

		d.disconnect(site.hosts, hub)
		site.work(d, time.Hour)
	})

	playDay(t, ordinary.LostUplink, "four idle leaves, for ten minutes", func(d *day) {
		hub := d.found("hub", 1)
		site := openSite(d, d.addLeaves("shop", 4, hub...))
		remote := d.run(d.newContainer(hub[0], ""))
		time.Sleep(5 * time.Minute)

		reconnect := d.disconnect(site.hosts, hub)
		site.work(d, 5*time.Minute)
		d.converse(site.apps[0], site.apps[2])
		site.work(d, 5*time.Minute)

		reconnect()
		d.keepInFlight(time.Minute)
		useTogether(d, []*app{site.apps[0], remote})
	})

	for _, mode := range []hostnet.Mode{hostnet.ModeBridgedFastdp, hostnet.ModeBridgedVXLAN} {
		playDay(t, ordinary.LostUplink, "four idle leaves, in mode "+string(mode), func(d *day) {
			d.mode = mode
			hub := d.found("hub", 1)
			site := openSite(d, d.addLeaves("shop", 4, hub...))
			time.Sleep(30 * time.Second)

			reconnect := d.disconnect(site.hosts, hub)
			site.work(d, 70*time.Second)
			d.converse(site.apps[0], site.apps[2])

			reconnect()
			d.keepInFlight(30 * time.Second)
		})
	}

	for name, firewall := range map[string]bool{"two busy leaves": false, "two busy leaves that cannot connect": true} {
		playDay(t, ordinary.LostUplink, name, func(d *day) {
			hub := d.found("hub", 1)
			shops := d.addLeaves("shop", 2, hub...)
			if firewall {
				d.s.network.Block(simhost.TCP, shops[0].Host, shops[1].Host)
			}
			useDirectPath(d, shops)

			reconnect := d.disconnect(shops, hub)
			time.Sleep(10 * time.Minute)

			reconnect()
			time.Sleep(2 * time.Minute)
		})
	}
}

// A site is some monitored hosts on one LAN, each with a container.
type site struct {
	hosts []*machine
	apps  []*app
}

func openSite(d *day, hosts []*machine) site {
	d.start(hosts...)
	apps := d.runOnEach(hosts, "")
	d.monitor(hosts...)
	return site{hosts, apps}
}

// work uses the site for some time. In each round, every host starts a container, and uses the
// container of the next host.
func (s site) work(d *day, length time.Duration) {
	began := time.Now()

	// The pauses grow, because most of the product's timeouts expire in the first minutes.
	for pause := 5 * time.Second; time.Since(began) < length; pause *= 2 {
		time.Sleep(min(pause, length-time.Since(began)))

		var round sync.WaitGroup
		for i, client := range s.apps {
			server := s.apps[(i+1)%len(s.apps)]
			round.Go(func() {
				d.tryRun(d.newContainer(client.on, ""))
				d.reach(client, server)
				d.lookUp(client, server)
			})
		}
		round.Wait()
	}
}

func TestOrdinaryDayHubRestart(t *testing.T) {
	t.Parallel()

	for _, c := range []struct {
		name     string
		hubs     int
		leaves   bool
		firewall bool // the two hosts cannot open a connection to each other
		restart  func(*day, *machine)
	}{
		{name: "upgrade, full mesh", hubs: 1, restart: upgradeHub},
		{name: "upgrade, leaves with two hubs", hubs: 2, leaves: true, restart: upgradeHub},
		{name: "upgrade, leaves with one hub", hubs: 1, leaves: true, restart: upgradeHub},
		{name: "upgrade, leaves that cannot connect", hubs: 1, leaves: true, firewall: true, restart: upgradeHub},
		{name: "reboot, full mesh", hubs: 1, restart: rebootHub},
		{name: "reboot, leaves with two hubs", hubs: 2, leaves: true, restart: rebootHub},
		{name: "reboot, leaves with one hub", hubs: 1, leaves: true, restart: rebootHub},
		{name: "reboot, leaves that cannot connect", hubs: 1, leaves: true, firewall: true, restart: rebootHub},
	} {
		playDay(t, ordinary.HubRestart, c.name, func(d *day) {
			d.mode = hostnet.ModeBridgedFastdp

			hubs := d.found("hub", c.hubs)
			spokes := d.addMachines("host", 2, hubs...)
			for _, m := range spokes {
				m.leaf = c.leaves
			}
			if c.firewall {
				d.s.network.Block(simhost.TCP, spokes[0].Host, spokes[1].Host)
			}
			useDirectPath(d, spokes)

			for _, hub := range hubs {
				c.restart(d, hub)
				time.Sleep(time.Minute)
			}
		})
	}
}

// useDirectPath starts two hosts, whose containers exchange frames and look each other up for the rest of the day.
func useDirectPath(d *day, pair []*machine) {
	d.start(pair...)
	d.monitor(pair...)
	time.Sleep(time.Minute)

	apps := d.runOnEach(pair, "")
	useTogether(d, apps)
	d.every(time.Second, func() { d.lookUp(apps[0], apps[1]) })

	path := pair[0].Node().Parts().Switch.Forwarder().Path(pair[1].peer)
	require.Zero(d.t, path.Best.Via, "the frames must not pass through a hub")
}

// A leaf that the mesh has lost could give the address of a name to another workload, and could not say so.
func TestOrdinaryDayLostUplinkAgesAccessLists(t *testing.T) {
	t.Parallel()

	playDay(t, ordinary.LostUplink, "an access list between leaves that cannot connect", func(d *day) {
		hub := d.found("hub", 1)
		shops := d.addLeaves("shop", 2, hub...)
		d.s.network.Block(simhost.TCP, shops[0].Host, shops[1].Host)
		useDirectPath(d, shops)

		client := d.run(d.newContainer(shops[0], ""))
		server := d.newContainer(shops[1], "")
		list, err := allow.Parse(client.request.ID + ":80")
		require.NoError(d.t, err)
		server.request.AllowFrom = list
		d.run(server)

		admitted := func() bool {
			from, to := client.attached.Addresses[0].Addr(), server.attached.Addresses[0].Addr()
			return !shops[1].Node().Decide(allow.Connection{Source: from, Destination: to, Protocol: allow.TCP, Port: 80}).Denied
		}
		time.Sleep(30 * time.Second)
		require.True(d.t, admitted())

		require.NoError(d.t, hub[0].Stop())
		time.Sleep(fastdp.DefaultHold - 5*time.Second)
		require.True(d.t, admitted(), "within the limit")

		time.Sleep(10 * time.Second)
		require.False(d.t, admitted(), "after the limit")
		d.lookUp(server, client)

		d.start(hub...)
		time.Sleep(time.Minute)
		require.True(d.t, admitted(), "gossip is back")
	})
}

func upgradeHub(d *day, hub *machine) {
	require.NoError(d.t, hub.Stop())
	time.Sleep(20 * time.Second)
	d.start(hub)
}

func rebootHub(d *day, hub *machine) {
	d.shutDown(hub)
	time.Sleep(2 * time.Minute)
	d.boot(hub)
}
