package vswitch

import (
	"sync"

	"github.com/overweave/overweave/internal/link/floodfilter"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch/internal/bundle"
)

// floodFilters implements [floodfilter.Filters]. A filter belongs to a connection and not to the gossip, because
// only the neighbours of a leaf apply it, and because it must not outlive the run that has announced it.
type floodFilters struct {
	forwarder *Forwarder

	mu  sync.Mutex // orders the messages
	own *floodfilter.Filter
}

func (x *floodFilters) Announce(filter *floodfilter.Filter) {
	x.mu.Lock()
	defer x.mu.Unlock()

	previous := x.own
	if filter.Equal(previous) {
		return
	}
	x.own = filter

	f := x.forwarder
	tables, message := f.tables.Load(), filter.Encode()
	for _, name := range tables.Neighbours() {
		tables.Tell(name, bundle.TagFilter, message)
	}

	// This peer has missed the announcements in the networks that it joins. Their addresses may have moved, and
	// a stale entry would misdirect the first packets of the new member.
	missed := func(mac overlay.MAC, at peer.Name) bool {
		return at != f.self && !previous.Passes(mac) && filter.Passes(mac)
	}
	if previous != nil {
		f.fdb.ForgetIf(missed)
		f.neighbours.ForgetIf(missed)
	}
}

// greet sends the filter to a new neighbour.
func (x *floodFilters) greet(name peer.Name) {
	x.mu.Lock()
	defer x.mu.Unlock()

	if x.own != nil {
		x.forwarder.tables.Load().Tell(name, bundle.TagFilter, x.own.Encode())
	}
}

func (x *floodFilters) LeavesToSwitch(hop peer.Name, dst overlay.MAC) bool {
	// The stream of a group that the leaf has joined is almost certainly wanted, and has to stay in the kernel.
	f := x.forwarder
	return f.tables.Load().Filter(hop) != nil && !f.snooper.HasJoined(hop, dst)
}
