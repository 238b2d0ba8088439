package simulation

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/ipam/network"
)

// operations is the table of what users do. An operation may fail, because it runs during faults.
var operations = []action[*simulation]{
	{4, attach},
	{3, detach},
	{1, unplugContainer},
	{1, attachKept},
	{5, moveGuest},
	{2, moveGuestsAround},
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

	gateways := pick(random, []int{0, 2, 2, 2, 2, 2, 3, 3})
	for _, i := range random.Perm(len(s.hosts))[:gateways] {
		addRoute(s, scene{host: s.hosts[i]})
	}
}

// requestTimeout is how long a user waits for a request.
const requestTimeout = 3 * time.Second

// request is like call, and then checks that no address has two owners.
func (s *simulation) request(h *host, what string, call func(context.Context, *node.Node) error) bool {
	defer s.checkAddresses()
	return s.call(h, what, call)
}

// call makes a request to a host's daemon, if that is running, and reports whether it has succeeded.
func (s *simulation) call(h *host, what string, call func(context.Context, *node.Node) error) bool {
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
		r.MAC = containerMAC(number)
	}

	h.AddNetNS(id)
	if w, ok := s.attach(h, "attach", r); ok {
		s.runWorkload(random, s.workloads.add(w), h, w)
	}
}

// containerMAC returns a MAC address for the default network, where nodetest would use the same addresses on all hosts.
func containerMAC(number int) []byte {
	return []byte{0x02, 0xb0, 0, 0, byte(number >> 8), byte(number)}
}

// attachKept attaches a virtual machine that never runs, but keeps its address even across a reboot.
func attachKept(s *simulation, sc scene) {
	id := fmt.Sprint("kept", s.workloads.nextNumber())
	s.attach(sc.host, "attach", node.Request{ID: id, TAP: true, Keep: true, Network: pick(sc.dice, networks)})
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
