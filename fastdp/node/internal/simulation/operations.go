package simulation

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/ipam/network"
)

// operations is the table of what users do. An operation may fail, because it runs during faults, and because
// many operations on guests are meant to be refused.
var operations = []action{
	{4, attach},
	{3, detach},
	{1, unplugContainer},
	{3, migrate},
	{1, prepareMigration},
	{1, cancelMigration},
	{1, parkGuest},
	{2, resumeGuest},
	{1, forceGuest},
	{1, createNetwork},
	{1, removeNetwork},
	{1, addRoute},
	{1, removeRoute},
}

// networks are the networks in which workloads run. The default network has no name.
var networks = []string{"", "", "shop", "lab"}

// office is the subnet behind the gateways.
var office = node.Route{Prefix: netip.MustParsePrefix("192.168.7.0/24")}

// populate gives the cluster a container on each host, a named network, guests, and usually a route with standbys.
func (s *simulation) populate(random dice) {
	anywhere := func() scene { return s.newScene(random.fork(), pick(random, s.hosts)) }

	for _, h := range s.hosts {
		s.addContainer(random.fork(), h, "")
	}
	s.createNetwork(anywhere().host, "shop")
	s.addGuest(anywhere(), "")
	s.addGuest(anywhere(), "shop")

	gateways := pick(random, []int{0, 2, 2, 2, 3})
	for _, i := range random.Perm(len(s.hosts))[:gateways] {
		addRoute(s, scene{host: s.hosts[i]})
	}
}

// requestTimeout is how long a user waits for a request.
const requestTimeout = 3 * time.Second

// request makes a request to a host's daemon, if that is running, and reports whether it has succeeded.
func (s *simulation) request(h *host, what string, call func(context.Context, *node.Node) error) bool {
	n := h.Node()
	if n == nil {
		return false
	}

	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	err := call(ctx, n)
	if err != nil {
		s.history.note("%s on %s: %v", what, h, err)
	} else {
		s.history.note("%s on %s", what, h)
	}

	s.checkAddresses()
	return err == nil
}

func (s *simulation) attach(h *host, what string, r node.Request) (w node.Workload, ok bool) {
	ok = s.request(h, what+" "+r.ID, func(ctx context.Context, n *node.Node) (err error) {
		w, err = n.Attach(ctx, r)
		return err
	})
	return w, ok
}

func attach(s *simulation, sc scene) { s.addContainer(sc.dice, sc.host, pick(sc.dice, networks)) }

func (s *simulation) addContainer(random dice, h *host, network string) {
	number := s.workloads.nextNumber()
	id := fmt.Sprint("box", number)
	r := node.Request{ID: id, NetNS: id, Network: network, Names: []string{id}}
	if network == "" {
		r.MAC = []byte{0x02, 0xb0, 0, 0, 0, byte(number)} // nodetest would use the same addresses on all hosts
	}

	h.AddNetNS(id)
	if w, ok := s.attach(h, "attach", r); ok {
		s.runWorkload(random, s.workloads.add(w), h, w)
	}
}

func detach(s *simulation, sc scene) {
	if w := s.workloads.takeContainer(sc.dice, sc.host); w != nil {
		s.request(sc.host, "detach "+w.ID, func(ctx context.Context, n *node.Node) error { return n.Detach(ctx, w.ID) })
	}
}

func unplugContainer(s *simulation, sc scene) {
	if w := s.workloads.takeContainer(sc.dice, sc.host); w != nil {
		s.request(sc.host, "unplug "+w.ID, func(ctx context.Context, n *node.Node) error { return n.Unplug(ctx, w.ID) })
	}
}

func (s *simulation) addGuest(sc scene, network string) {
	number := s.workloads.nextNumber()
	id := fmt.Sprint("vm", number)
	r := node.Request{ID: id, TAP: true, Movable: true, Network: network, Names: []string{id}}

	w, ok := s.attach(sc.host, "attach", r)
	if !ok {
		s.history.violate(time.Now(), "a healthy cluster attaches workloads", "%s was refused", id)
		return
	}
	s.runWorkload(sc.dice, s.workloads.add(w), sc.host, w)
}

// attachGuest requests one of the guests on the scene's host. Unless onlyPrepare is set, the guest then runs there.
func (s *simulation) attachGuest(sc scene, what string, r node.Request, onlyPrepare bool) {
	guest := pick(sc.dice, s.workloads.guests())
	r.ID, r.TAP = guest.ID, true

	w, ok := s.attach(sc.host, what, r)
	if !ok {
		return
	}
	s.checkIdentity(guest, w)
	if !onlyPrepare {
		s.runWorkload(sc.dice, guest, sc.host, w)
	}
}

func migrate(s *simulation, sc scene) {
	s.attachGuest(sc, "migrate", node.Request{Incoming: true}, false)
}

func prepareMigration(s *simulation, sc scene) {
	s.attachGuest(sc, "prepare for", node.Request{Incoming: true}, true)
}

func resumeGuest(s *simulation, sc scene) {
	s.attachGuest(sc, "resume", node.Request{}, false)
}

func forceGuest(s *simulation, sc scene) {
	s.attachGuest(sc, "force", node.Request{Force: true}, false)
}

func cancelMigration(s *simulation, sc scene) {
	guest := pick(sc.dice, s.workloads.guests())
	s.request(sc.host, "cancel a migration of "+guest.ID, func(ctx context.Context, n *node.Node) error {
		// Detaching a guest that runs here would delete it from the cluster.
		w, _ := n.Workload(guest.ID)
		if !w.Incoming || s.workloads.hasRunOn(guest, sc.host) {
			return node.ErrNotAttached
		}
		return n.Detach(ctx, guest.ID)
	})
}

func parkGuest(s *simulation, sc scene) {
	guest := pick(sc.dice, s.workloads.guests())
	s.request(sc.host, "park "+guest.ID, func(ctx context.Context, n *node.Node) error { return n.Unplug(ctx, guest.ID) })
}

func createNetwork(s *simulation, sc scene) { s.createNetwork(sc.host, "lab") }

func (s *simulation) createNetwork(h *host, name string) {
	s.request(h, "create network "+name, func(ctx context.Context, n *node.Node) error {
		_, err := n.Parts().Networks.Create(ctx, network.Network{Name: name})
		return err
	})
}

func removeNetwork(s *simulation, sc scene) {
	s.request(sc.host, "remove network lab", func(ctx context.Context, n *node.Node) error {
		return n.Parts().Networks.Remove(ctx, "lab")
	})
}

func addRoute(s *simulation, sc scene) {
	s.request(sc.host, "add the route", func(ctx context.Context, n *node.Node) error {
		defer s.mark(routeChanged, sc.host)
		_, err := n.AddRoute(ctx, office)
		return err
	})
}

func removeRoute(s *simulation, sc scene) {
	s.request(sc.host, "remove the route", func(ctx context.Context, n *node.Node) error {
		s.mark(routeChanged, sc.host)
		return n.RemoveRoute(ctx, office)
	})
}
