package nodetest_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodetest"
	"github.com/overweave/overweave/fastdp/node/problem"
)

// A site is a cluster with both IP versions and the network "shop".
type site struct {
	*cluster
	reclaimAfter time.Duration
}

// inSite runs a test with some hosts. With the default reclaim delay, for which reclaimAfter is zero, a
// fence that is kept lasts for ten minutes.
func inSite(t *testing.T, reclaimAfter time.Duration, hosts []string, test func(*testing.T, *site)) {
	synctest.Test(t, func(t *testing.T) {
		s := &site{&cluster{nodetest.NewNetwork(t, time.Millisecond), t, map[string]*node.Node{}}, reclaimAfter}
		for _, host := range hosts {
			s.Host(host)
		}

		s.switchOn(hosts...)
		time.Sleep(5 * time.Second)
		s.createShop()
		test(t, s)
	})
}

func (s *site) switchOn(hosts ...string) {
	for _, host := range hosts {
		n, err := s.Host(host).Join(s.t.Context(), node.Config{
			Password: "secret", Peers: []string{"a", "b", "c"}, IPv6: true,
			Tune: func(settings *node.Settings) { settings.IPAM.ReclaimAfter = s.reclaimAfter },
		})
		require.NoError(s.t, err)
		s.nodes[host] = n
	}
}

func (s *site) switchOff(hosts ...string) {
	for _, host := range hosts {
		require.NoError(s.t, s.nodes[host].Close())
		s.Host(host).Reboot()
	}
}

// startWorkloads starts a workload of each kind that cannot move, and returns their addresses
// and the addresses of their services.
func (s *site) startWorkloads(host string) (addresses []string) {
	for i, r := range []node.Request{
		{},
		{Network: "shop", Service: "web", DefaultRoute: true},
		{TAP: true, Keep: true, DefaultRoute: true},
		{TAP: true, Keep: true, DefaultRoute: true, Network: "shop", Service: "db"},
	} {
		r.ID = fmt.Sprint("w", i)
		w := s.attach(host, r)
		require.Len(s.t, w.Addresses, 2)
		addresses = append(addresses, fmt.Sprint(w.Addresses, w.Gateway))
	}
	return append(addresses, s.serviceAddresses(host)...)
}

func (s *site) serviceAddresses(host string) (addresses []string) {
	for _, service := range s.nodes[host].Parts().Networks.Services() {
		addresses = append(addresses, fmt.Sprint(service.Name, service.Addrs))
	}
	return addresses
}

// resumeInBackground resumes the guest "vm", and returns the channel that gets the result.
func (s *site) resumeInBackground(host string) <-chan error {
	result := make(chan error, 1)
	n := s.nodes[host]

	go func() {
		_, err := n.Attach(s.t.Context(), node.Request{ID: "vm", TAP: true, Resume: true})
		result <- err
	}()
	return result
}

var threeHosts = []string{"a", "b", "c"}

func TestHostStartsItsWorkloadsAlone(t *testing.T) {
	for _, off := range []time.Duration{13 * time.Hour, 62 * time.Hour} {
		t.Run(off.String(), func(t *testing.T) {
			inSite(t, 0, threeHosts, func(t *testing.T, s *site) {
				before := s.startWorkloads("c")
				s.switchOff(threeHosts...)
				time.Sleep(off)

				began := time.Now()
				s.switchOn("c")
				require.Equal(t, before, s.startWorkloads("c"))
				s.attach("c", node.Request{ID: "new", Network: "shop"})
				require.Less(t, time.Since(began), 40*time.Second) // attach adds a second to each request

				s.switchOn("a", "b")
				time.Sleep(time.Minute)
				for _, n := range s.nodes {
					require.Empty(t, n.Status().Problems)
				}
				require.Subset(t, before, s.serviceAddresses("a"))
			})
		})
	}
}

func TestReturningHostDoesNotWaitForAbsentHeir(t *testing.T) {
	inSite(t, 4*time.Minute, []string{"a", "b", "c", "d"}, func(t *testing.T, s *site) {
		time.Sleep(time.Minute)
		before := s.startWorkloads("d")
		gone := s.nodes["d"].Status().Mesh.Name
		s.switchOff("d")
		time.Sleep(5 * time.Minute)

		status := s.nodes["b"].Status().IPAM
		var heir string
		for _, p := range status.Peers {
			require.NotEqual(t, gone, p.Peer, "the ranges were not reclaimed")
			if p.Peer == status.Voters[0] {
				heir = p.Nickname
			}
		}
		s.switchOff(heir)

		began := time.Now()
		s.switchOn("d")
		require.Equal(t, before, s.startWorkloads("d"))
		require.Less(t, time.Since(began), time.Minute)
		require.NotEmpty(t, s.nodes["d"].Status().IPAM.Strays, "another host is the heir")

		s.switchOn(heir)
		time.Sleep(time.Minute)
		require.Empty(t, s.nodes["d"].Status().IPAM.Strays)
		require.Empty(t, s.nodes["d"].Status().Problems)
	})
}

// afterNightWithMovableGuest has only the host "c" running, with a parked movable guest. Before the other
// hosts are switched off too, meanwhile is called.
func afterNightWithMovableGuest(t *testing.T, meanwhile func(*site), test func(*testing.T, *site)) {
	inSite(t, 0, threeHosts, func(t *testing.T, s *site) {
		s.attach("c", node.Request{ID: "vm", TAP: true, Movable: true})
		s.switchOff("c")
		meanwhile(s)
		s.switchOff("a", "b")
		time.Sleep(14 * time.Hour)

		s.switchOn("c")
		test(t, s)
	})
}

func TestMovableGuestWaitsAfterLongAbsence(t *testing.T) {
	stays := func(*site) {}

	t.Run("for ten minutes", func(t *testing.T) {
		afterNightWithMovableGuest(t, stays, func(t *testing.T, s *site) {
			resumed := s.resumeInBackground("c")
			s.attach("c", node.Request{ID: "container"})
			time.Sleep(9 * time.Minute)
			require.Empty(t, resumed)
			require.Contains(t, textsOf(s.nodes["c"], problem.WorkloadStranded), "vm waits for other hosts")

			time.Sleep(time.Minute)
			require.Len(t, resumed, 1)
			require.NoError(t, <-resumed)
			require.Empty(t, textsOf(s.nodes["c"], problem.WorkloadStranded))
		})
	})

	t.Run("until a majority is back", func(t *testing.T) {
		afterNightWithMovableGuest(t, stays, func(t *testing.T, s *site) {
			resumed := s.resumeInBackground("c")
			time.Sleep(time.Minute)
			s.switchOn("a", "b")
			time.Sleep(30 * time.Second)
			require.Len(t, resumed, 1)
			require.NoError(t, <-resumed)
		})
	})

	t.Run("unless it is forced", func(t *testing.T) {
		afterNightWithMovableGuest(t, stays, func(t *testing.T, s *site) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()

			_, err := s.nodes["c"].Attach(ctx, node.Request{ID: "vm", TAP: true})
			require.ErrorContains(t, err, "if it runs nowhere else")
			s.attach("c", node.Request{ID: "vm", TAP: true, Force: true})
		})
	})

	t.Run("and learns that it runs elsewhere", func(t *testing.T) {
		forced := node.Request{ID: "vm", TAP: true, Force: true}
		afterNightWithMovableGuest(t, func(s *site) { s.attach("a", forced) }, func(t *testing.T, s *site) {
			resumed := s.resumeInBackground("c")
			s.Cut("c", "a")
			s.Cut("c", "b")
			s.switchOn("a", "b")
			s.attach("a", node.Request{ID: "vm", TAP: true})

			time.Sleep(time.Minute)
			s.Heal("c", "a")
			require.ErrorIs(t, <-resumed, node.ErrElsewhere)
			require.Equal(t, []string{"a"}, s.hostsOf("vm"))
		})
	})
}
