package simulation

import (
	"fmt"
	"slices"
	"time"

	"github.com/overweave/overweave/ipam/network"
)

// exchangeTime covers the first synchronization of a host that has just started. Without it, the
// checks could pass before an outdated record has done its harm.
const exchangeTime = 8 * time.Second

// checkReachable checks a group of running hosts that reach each other against their disks.
func (r *recovery) checkReachable(hosts []*host) {
	time.Sleep(exchangeTime)

	var stored disk
	for _, h := range hosts {
		stored = union(stored, r.disks[h])
	}

	r.await("no network is lost", func() []string { return r.lostNetworks(hosts, stored) })
	r.await("no list is wider than its newest version", func() []string { return r.outdatedLists(hosts, stored) })
	if len(hosts) == len(r.hosts) { // otherwise a guest may be on an absent host
		r.await("each kept workload has one host", func() []string { return r.lostGuests(stored) })
	}
}

func (r *recovery) lostNetworks(hosts []*host, stored disk) (list []string) {
	for _, h := range hosts {
		listed := h.Node().Parts().Networks.List()
		for _, want := range r.networks {
			exists := slices.ContainsFunc(listed, func(n network.Network) bool { return n.ID == want.ID })
			if stored.networks[want.ID] && !r.removed[want.ID] && !exists {
				list = append(list, fmt.Sprintf("%s lacks %s with the ID %s", h, want, want.ID))
			}
		}
	}
	return list
}

// survivors returns the guests that are stored, and that no user has removed.
func (r *recovery) survivors(stored disk) []guest {
	return slices.DeleteFunc(slices.Clone(r.guests), func(g guest) bool {
		_, isStored := stored.guests[g.id]
		return !isStored || r.removed[g.id]
	})
}

func (r *recovery) lostGuests(stored disk) (list []string) {
	for _, g := range r.survivors(stored) {
		if hosts := r.hostsOf(g.id); len(hosts) != 1 {
			list = append(list, fmt.Sprintf("%s is on %v", g.id, hosts))
		}
	}
	return list
}

func (r *recovery) outdatedLists(hosts []*host, stored disk) (list []string) {
	for _, g := range r.survivors(stored) {
		for _, h := range hosts {
			w, known := h.Node().Workload(g.id)
			has, want := versionsOf(w.AllowFrom, w.AllowTo), stored.guests[g.id]
			if known && has != has.newest(want) {
				list = append(list, fmt.Sprintf("%s on %s has the versions %v, but a disk had %v", g.id, h, has, want))
			}
		}
	}
	return list
}
