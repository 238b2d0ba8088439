package simulation

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node"
)

// guestOperations is the table of requests for a movable guest. They go to any host, so many of them are refused.
var guestOperations = []func(*simulation, scene, *workload){
	migrate, migrate, migrate, prepareMigration, cancelMigration, park, resume, resume, force,
}

// addGuest attaches a movable guest to a healthy cluster.
func (s *simulation) addGuest(sc scene, network string) {
	id := fmt.Sprint("vm", s.workloads.nextNumber())

	// The list is part of the identity that moves. The simulated bridge does not enforce it.
	r := node.Request{ID: id, TAP: true, Movable: true, Network: network, Names: []string{id}, AllowFrom: new(allow.List)}
	w, ok := s.attach(sc.host, "attach", r)
	if !ok {
		s.history.violate(time.Now(), "a healthy cluster attaches workloads", "%s was refused", id)
		return
	}
	s.runWorkload(sc.dice, s.workloads.add(w), sc.host, w)
}

// moveGuest makes one request for a guest.
func moveGuest(s *simulation, sc scene) {
	guest := pick(sc.dice, s.workloads.guests())
	defer guest.turn.take()()
	pick(sc.dice, guestOperations)(s, sc, guest)
}

// moveGuestsAround makes a series of requests on all hosts, so that a move often begins before all hosts know of
// the previous move.
func moveGuestsAround(s *simulation, sc scene) {
	for range 8 {
		moveGuest(s, s.newScene(sc.fork(), pick(sc.dice, s.hosts)))
		time.Sleep(sc.scale(time.Millisecond, time.Second))
	}
}

func migrate(s *simulation, sc scene, guest *workload) {
	s.startGuest(sc, guest, "migrate", node.Request{Incoming: true})
}

func resume(s *simulation, sc scene, guest *workload) {
	s.startGuest(sc, guest, "resume", node.Request{})
}

func force(s *simulation, sc scene, guest *workload) {
	s.startGuest(sc, guest, "force", node.Request{Force: true})
}

func prepareMigration(s *simulation, sc scene, guest *workload) {
	s.attachGuest(sc.host, guest, "prepare for", node.Request{Incoming: true})
}

func cancelMigration(s *simulation, sc scene, guest *workload) {
	s.request(sc.host, "cancel a migration of "+guest.ID, func(ctx context.Context, n *node.Node) error {
		// Detaching a guest that has just arrived would delete it from the cluster.
		w, _ := n.Workload(guest.ID)
		if !w.Incoming || s.workloads.hasRunOn(guest, sc.host) {
			return errors.New("it is not incoming")
		}

		err := n.Detach(ctx, guest.ID)
		if err != nil && sc.host.Node() == n {
			s.history.violate(time.Now(), "a migration can always be canceled", "%s on %s: %v", guest.ID, sc.host, err)
		}
		return err
	})
}

func park(s *simulation, sc scene, guest *workload) {
	s.request(sc.host, "park "+guest.ID, func(ctx context.Context, n *node.Node) error { return n.Unplug(ctx, guest.ID) })
}

// startGuest runs a guest on the scene's host, if that host accepts the request.
func (s *simulation) startGuest(sc scene, guest *workload, what string, r node.Request) {
	w, ok := s.attachGuest(sc.host, guest, what, r)
	if !ok {
		return
	}
	s.runWorkload(sc.dice, guest, sc.host, w)

	// No hypervisor moves a guest again before the switch has finished its loop probe.
	time.Sleep(s.moveLimit())
}

func (s *simulation) attachGuest(h *host, guest *workload, what string, r node.Request) (w node.Workload, ok bool) {
	r.ID = guest.ID
	r.TAP = true

	w, ok = s.attach(h, what, r)
	if ok {
		s.checkIdentity(guest, w)
	}
	return w, ok
}
