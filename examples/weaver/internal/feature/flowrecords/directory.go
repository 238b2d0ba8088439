package flowrecords

import (
	"context"
	"encoding/json"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/overweave/overweave/fastdp/flowlog"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	directoryChannel = "weaver-flow-names"
	// lingerTime is how long an address keeps its name after its container has gone. The kernel may
	// report a connection two minutes after its end.
	lingerTime = 5 * time.Minute
	// maxListing limits the size of a peer's entry, and hence of the records that quote it.
	maxListing = 2048
)

// listing is the value of a directory entry.
type listing struct {
	flowlog.Identity
	IsHost  bool `json:"isHost,omitempty"`  // the address is the host's own address
	Exports bool `json:"exports,omitempty"` // the host sends its records to a collector
}

// owner is the latest known owner of an address.
type owner struct {
	listing
	peer peer.Name
	gone time.Time // zero while the entry exists
}

// directory tells all recording hosts who has which address. Each host publishes the key "PEER", and
// a key "PEER/ADDRESS" with a listing in JSON for each of its addresses. The peer's name is part of the
// key so that a late Delete cannot remove the entry of the address's next owner.
type directory struct {
	self    peer.Name
	entries *gossip.Map

	mu     sync.RWMutex
	claims map[netip.Addr][]owner // the existing entries; an address that moves has two for a moment
	owners map[netip.Addr]owner
}

func newDirectory(bus gossip.Bus) (*directory, error) {
	isNewKey := func(w gossip.MapWrite) bool { return !w.Replaces }
	entries, err := gossip.NewMap(gossip.MapConfig{Bus: bus, Channel: directoryChannel, CanWait: isNewKey})
	if err != nil {
		return nil, err
	}
	return &directory{self: bus.Self().Name, entries: entries, claims: map[netip.Addr][]owner{}, owners: map[netip.Addr]owner{}}, nil
}

// run announces that this host records flows, and follows the other hosts' entries.
func (d *directory) run(ctx context.Context) error {
	if err := d.entries.Set(d.self.String(), nil, gossip.WhileMember()); err != nil {
		return err
	}
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() {
		for e := range d.entries.Watch(ctx) {
			peerText, addrText, _ := strings.Cut(e.Key, "/")
			name, peerErr := peer.Parse(peerText)
			addr, addrErr := netip.ParseAddr(addrText)
			var l listing
			switch {
			case peerErr != nil || addrErr != nil || name == d.self:
			case e.Deleted:
				d.remove(name, addr)
			case len(e.Value) <= maxListing && json.Unmarshal(e.Value, &l) == nil:
				d.set(name, addr, l)
			}
		}
	})
	return d.entries.Run(ctx)
}

func (d *directory) set(host peer.Name, addr netip.Addr, l listing) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.choose(addr, append(d.otherClaims(host, addr), owner{listing: l, peer: host}))
}

func (d *directory) remove(host peer.Name, addr netip.Addr) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if rest := d.otherClaims(host, addr); len(rest) > 0 {
		d.choose(addr, rest)
	} else if o, known := d.owners[addr]; known {
		delete(d.claims, addr)
		o.gone = time.Now()
		d.owners[addr] = o
	}
}

func (d *directory) otherClaims(host peer.Name, addr netip.Addr) []owner {
	return slices.DeleteFunc(d.claims[addr], func(o owner) bool { return o.peer == host })
}

// choose stores the claims for an address. This host's claim wins, and otherwise the newest claim.
func (d *directory) choose(addr netip.Addr, claims []owner) {
	i := slices.IndexFunc(claims, func(o owner) bool { return o.peer == d.self })
	if i < 0 {
		i = len(claims) - 1
	}
	d.claims[addr], d.owners[addr] = claims, claims[i]
}

// add publishes an address of this host.
func (d *directory) add(addr netip.Addr, l listing) {
	d.set(d.self, addr, l)
	value, _ := json.Marshal(l)                                                       // plain data
	_ = d.entries.Set(d.self.String()+"/"+addr.String(), value, gossip.WhileMember()) // it fails only while the daemon stops
}

// withdraw is the reverse of add.
func (d *directory) withdraw(addr netip.Addr) {
	d.remove(d.self, addr)
	_ = d.entries.Delete(d.self.String() + "/" + addr.String()) // as in add
}

// expire forgets the containers that have been gone for lingerTime.
func (d *directory) expire() {
	d.mu.Lock()
	defer d.mu.Unlock()
	maps.DeleteFunc(d.owners, func(_ netip.Addr, o owner) bool { return !o.gone.IsZero() && time.Since(o.gone) > lingerTime })
}

// lookup returns the zero owner for an unknown address.
func (d *directory) lookup(addr netip.Addr) owner {
	d.mu.RLock()
	defer d.mu.RUnlock()
	return d.owners[addr]
}

// records reports whether a host has flow records on.
func (d *directory) records(host peer.Name) bool {
	_, found := d.entries.Get(host.String())
	return found || host == d.self
}

// involvesThisHost selects the connections of this host's overlay addresses.
func (d *directory) involvesThisHost(r *flowlog.Record) bool {
	d.mu.RLock()
	defer d.mu.RUnlock()
	return d.owners[r.Source.Addr].peer == d.self || d.owners[r.Destination.Addr].peer == d.self ||
		r.SourceNAT.IsValid() && d.owners[r.SourceNAT.Addr()].peer == d.self
}
