package simulation

import (
	"context"
	"fmt"
	"slices"

	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/ipam/network"
)

// declarations is the table of what users do in a recovery. Any request may be refused.
var declarations = []action[*recovery]{
	{2, declareNetwork},
	{1, retractNetwork},
	{4, keepGuest},
	{5, changeList},
	{3, bringGuest},
	{1, parkGuest},
	{1, detachGuest},
	{2, runContainer},
}

// A guest is a kept or movable workload that a user has declared. No ID is used twice.
type guest struct {
	id, networkID string
}

// declareNetwork uses few names, so that a host with an older disk may create a name again.
func declareNetwork(r *recovery, sc scene) {
	name := pick(sc.dice, []string{"shop", "lab", "bank", "ci", "web"})
	r.call(sc.host, "create network "+name, func(ctx context.Context, n *node.Node) error {
		created, err := n.Parts().Networks.Create(ctx, network.Network{Name: name})
		if err == nil {
			r.history.note("network %s has the ID %s", created, created.ID)
			r.networks = append(r.networks, created)
		}
		return err
	})
}

// pickNetwork returns one of the host's networks, or zero for the default network.
func pickNetwork(sc scene) network.Network {
	return pick(sc.dice, append([]network.Network{{}}, sc.host.Node().Parts().Networks.List()...))
}

func retractNetwork(r *recovery, sc scene) {
	chosen := pickNetwork(sc)
	if chosen.ID == "" {
		return
	}

	remove := func(ctx context.Context, n *node.Node) error { return n.Parts().Networks.Remove(ctx, chosen.ID) }
	if r.call(sc.host, "remove network "+chosen.ID, remove) {
		r.removed[chosen.ID] = true
	}
}

// listFormat has the version of a list as its port. Each list therefore allows something that the
// later versions do not, and any outdated list is too wide.
const listFormat = "192.0.2.1:%d"

func (r *recovery) nextList() *allow.List {
	r.listVersion++
	list, _ := allow.Parse(fmt.Sprintf(listFormat, r.listVersion)) // the format is valid
	return list
}

// declare makes a request to attach.
func (r *recovery) declare(h *host, what string, request node.Request) bool {
	return r.call(h, what+" "+request.ID, func(ctx context.Context, n *node.Node) error {
		w, err := n.Attach(ctx, request)
		if err == nil {
			r.history.note("%s has %v in network %q, lists %v, movable %t", w.ID, w.Addresses, w.NetworkID, versionsOf(w.AllowFrom, w.AllowTo), w.Movable)
		}
		return err
	})
}

func keepGuest(r *recovery, sc scene) {
	g := guest{id: fmt.Sprint("vm", r.workloads.nextNumber()), networkID: pickNetwork(sc).ID}
	request := node.Request{ID: g.id, TAP: true, Keep: true, Movable: sc.chance(0.7), Network: g.networkID, AllowFrom: r.nextList()}

	if r.declare(sc.host, "keep", request) {
		r.guests = append(r.guests, g)
	}
}

func runContainer(r *recovery, sc scene) {
	id := fmt.Sprint("box", r.workloads.nextNumber())
	sc.host.AddNetNS(id)
	r.declare(sc.host, "attach", node.Request{ID: id, NetNS: id, Network: pickNetwork(sc).ID})
}

// bringGuest starts a guest on the scene's host, from wherever the guest is.
func bringGuest(r *recovery, sc scene) {
	if len(r.guests) == 0 {
		return
	}
	g := pick(sc.dice, r.guests)
	request := node.Request{ID: g.id, TAP: true}

	// A plain request for an unknown ID would create another workload.
	if _, here := sc.host.Node().Workload(request.ID); here {
		request.Keep = true
		r.declare(sc.host, "resume", request)
		return
	}

	if sc.chance(0.6) {
		if r.removed[g.networkID] { // this is how a user discards such a guest
			r.removed[g.id] = true
		}

		if r.separated {
			r.forcedApart[g.id] = true
		}

		request.Force = true
		r.declare(sc.host, "force", request)
		return
	}

	incoming := request
	incoming.Incoming = true
	if r.declare(sc.host, "prepare for", incoming) {
		r.declare(sc.host, "migrate", request)
	}
}

// onLocalGuest makes a request for one of the host's guests, if it has any.
func (r *recovery) onLocalGuest(sc scene, what string, request func(ctx context.Context, n *node.Node, id string) error) {
	local := slices.DeleteFunc(sc.host.Node().Workloads(), func(w node.Workload) bool { return !w.Keep || w.Incoming })
	if len(local) == 0 {
		return
	}

	id := pick(sc.dice, local).ID
	r.call(sc.host, what+" "+id, func(ctx context.Context, n *node.Node) error { return request(ctx, n, id) })
}

func changeList(r *recovery, sc scene) {
	list, direction := r.nextList(), pick(sc.dice, []string{"from", "to"})
	edit := func(w *node.Workload) error {
		if direction == "from" {
			w.AllowFrom = list
		} else {
			w.AllowTo = list
		}
		return nil
	}

	what := fmt.Sprintf("set allow-%s to version %d for", direction, r.listVersion)
	r.onLocalGuest(sc, what, func(ctx context.Context, n *node.Node, id string) error {
		err := n.Update(ctx, id, edit)
		r.refusedLists[r.listVersion] = err != nil
		return err
	})
}

func parkGuest(r *recovery, sc scene) {
	r.onLocalGuest(sc, "park", func(ctx context.Context, n *node.Node, id string) error { return n.Unplug(ctx, id) })
}

func detachGuest(r *recovery, sc scene) {
	r.onLocalGuest(sc, "detach", func(ctx context.Context, n *node.Node, id string) error {
		r.removed[id] = true // a request that times out may have ended the record
		return n.Detach(ctx, id)
	})
}
