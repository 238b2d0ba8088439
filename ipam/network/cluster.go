package network

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/internal/networkmap"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/presence"
	"github.com/overweave/overweave/mesh/rpc"
)

// Prefixes of the keys in the replicated map. Package networkmap describes those that package dns reads too.
const (
	networkKey = networkmap.NetworkKey // the value is an entry
	keptKey    = networkmap.KeptKey
	removedKey = networkmap.RemovedKey
	peerKey    = networkmap.PeerKey // the value is a peerRecord; see also heldPrefix
	gatewayKey = "gateway/"         // like peerKey, but with only the routes; it outlasts the peer's membership
)

const removedByUser = networkmap.RemovedByUser

const (
	// removalTime is how long a removal stays in the map. A peer that misses it announces the network again, and
	// gets the removal in response.
	removalTime = 10 * time.Minute
	// eraseTime is how long the value that erases a key stays in the map.
	eraseTime = time.Second
)

// maxLeaders is the number of peers that act at once, so that a frozen leader causes no delay.
const maxLeaders = 3

// networkID returns the ID in the key of a creation or a removal.
func networkID(key string) (id string, ok bool) {
	for _, prefix := range []string{networkKey, keptKey, removedKey} {
		if id, ok := strings.CutPrefix(key, prefix); ok {
			return id, idPattern.MatchString(id)
		}
	}
	return "", false
}

// cluster is the access to other peers that all parts of a Registry share.
type cluster struct {
	bus      gossip.Bus
	records  *gossip.Map
	calls    *rpc.Service
	presence presence.Source
	synced   chan struct{} // closed after the first synchronization, or syncTimeout
	unsynced error         // set before that if the bus has stopped first

	open  context.Context // done once the Registry is closed
	close context.CancelFunc
}

func (c *cluster) self() peer.Name { return c.bus.Self().Name }

// checkOpen returns errClosed if the Registry is closed.
func (c *cluster) checkOpen() error {
	if c.open.Err() != nil {
		return errClosed
	}
	return nil
}

func (c *cluster) waitSync(ctx context.Context) error {
	select {
	case <-c.synced:
		return c.checkOpen()
	case <-c.open.Done():
		return errClosed
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (c *cluster) isMember(name peer.Name) bool {
	_, member := c.bus.Member(name)
	return member
}

// isRestarting reports whether the bus knows that a peer's program has ended, as mesh.Router does. Such a peer
// can remain a member for another second.
func (c *cluster) isRestarting(name peer.Name) bool {
	bus, ok := c.bus.(gossip.RestartBus)
	return ok && bus.Restarting(name)
}

// hasRecord reports whether a peer is a member with a Registry. It does not decode the record, which may be large.
func (c *cluster) hasRecord(name peer.Name) bool {
	_, known := c.records.Get(peerKey + name.String())
	return known
}

// registries yields the members that have a Registry, including this peer, in the order of their names.
func (c *cluster) registries(yield func(peer.Name) bool) {
	for _, m := range c.bus.Members() {
		if c.hasRecord(m.Name) && !yield(m.Name) {
			return
		}
	}
}

// set writes a value in JSON, and returns its length. Writes fail only when Run has returned.
//
// The value lasts while this peer is a member, after which other peers write it again if it is still needed. For
// a lasting write, and for Map.Delete, the map would have to remember this run of this peer for ever.
func (c *cluster) set(key string, v any) int {
	value, _ := json.Marshal(v) // plain values
	_ = c.records.Set(key, value, gossip.WhileMember())
	return len(value)
}

// announce writes a network.
func (c *cluster) announce(e entry) {
	key := networkKey + e.ID
	if _, removed := c.removal(e.ID); removed {
		key = keptKey + e.ID
	}
	c.set(key, e)
}

// setBriefly is like set for a value that expires.
func (c *cluster) setBriefly(key, value string, ttl time.Duration) {
	_ = c.records.Set(key, []byte(value), gossip.WhileMember(), gossip.WithTTL(ttl))
}

// erase replaces the value of a key, if there is one, with an empty value that soon expires.
func (c *cluster) erase(key string) {
	if value, _ := c.records.Get(key); len(value) > 0 {
		c.setBriefly(key, "", eraseTime)
	}
}

// announceRemoval replaces a network in the map with its removal.
func (c *cluster) announceRemoval(id string) {
	c.setBriefly(removedKey+id, removedByUser, removalTime)
	c.eraseNetwork(id)
}

func (c *cluster) eraseNetwork(id string) {
	c.erase(networkKey + id)
	c.erase(keptKey + id)
}

// removal reports whether the map has a removal of a network, and whether a user has asked for it.
func (c *cluster) removal(id string) (byUser, exists bool) {
	value, exists := c.records.Get(removedKey + id)
	return string(value) == removedByUser, exists
}

// isAlone reports whether no other member has a Registry.
func (c *cluster) isAlone() bool {
	for name := range c.registries {
		if name != c.self() {
			return false
		}
	}
	return true
}

// leaders returns the first few members that have a Registry and seem to respond. They
// do the work that one peer can do for all. The list is never empty, because this peer qualifies.
func (c *cluster) leaders() (names []peer.Name) {
	for _, m := range leavesLast(c.bus.Members()) {
		if m.Name == c.self() || (c.responds(m.Name) && c.hasRecord(m.Name)) {
			names = append(names, m.Name)
		}
		if len(names) == maxLeaders {
			break
		}
	}
	if len(names) == 0 { // the bus has stopped
		return []peer.Name{c.self()}
	}
	return names
}

// leavesLast returns the members with the leaves after the other members, and keeps the order
// otherwise. It does not modify members, but may return that slice itself.
func leavesLast(members []gossip.Member) []gossip.Member {
	if !slices.ContainsFunc(members, func(m gossip.Member) bool { return m.Leaf }) {
		return members
	}

	sorted := make([]gossip.Member, 0, len(members))
	for _, leaf := range []bool{false, true} {
		for _, m := range members {
			if m.Leaf == leaf {
				sorted = append(sorted, m)
			}
		}
	}
	return sorted
}

// responds reports whether a call to a peer is likely to get a response.
func (c *cluster) responds(name peer.Name) bool {
	return name == c.self() || (c.isMember(name) && c.presence.Of(name).State == presence.Present)
}

func (c *cluster) call(ctx context.Context, to peer.Name, method string, in, out any) error {
	ctx, cancel := context.WithTimeout(ctx, holdTimeout)
	defer cancel()
	return c.calls.Call(ctx, to, method, in, out)
}

// A staleFlag records that the networks or the record of a peer have changed, so that the services and the
// routes must be rebuilt. The parts that make such changes therefore need not know the parts that depend on them.
type staleFlag struct {
	// Both channels wake Registry.rebuild.
	all      chan struct{}
	services chan struct{}
}

func (f *staleFlag) set() { chans.Wake(f.all) }

// setServices is set for a change that affects neither the routes nor the standing of a peer.
func (f *staleFlag) setServices() { chans.Wake(f.services) }
