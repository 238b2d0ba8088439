package network

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// holdTimeout is how long a peer may take to answer a request for a hold.
	holdTimeout = 2 * time.Second
	// suspectTimeout replaces holdTimeout for a peer that is probably down. Only its data path may have
	// failed, so it is still asked.
	suspectTimeout = 250 * time.Millisecond
	// probeTimeout is how long a write may take on a disk that counts as working.
	probeTimeout = 500 * time.Millisecond
	// holdLife ends the hold of a peer that has crashed, or whose release was lost.
	holdLife = 20 * time.Second
)

// A hold is a peer's promise to another peer that is about to create or remove a network. While it
// lasts, the peer allocates nothing else from the subnet, and Lookup waits. It ends when the creation
// or removal arrives.
type hold struct {
	Network Network `json:"network"`
	Remove  bool    `json:"remove,omitempty"`
	// Probe lists the peers that grant the hold only if their disks work. An owner of the subnet whose disk is
	// full or stalled could not give the addresses to other peers.
	Probe []peer.Name `json:"probe,omitempty"`

	from   peer.Name // only this peer can release the hold
	expiry *time.Timer
}

// holdResponse grants a hold if it is zero.
type holdResponse struct {
	InUse string `json:"inUse,omitempty"` // an allocated address or a member
	Clash *entry `json:"clash,omitempty"` // an existing network with the name or the addresses
	Busy  bool   `json:"busy,omitempty"`  // a clashing network is being created
}

var (
	errBusy    = errors.New("another peer is creating a network with the same name or addresses")
	errFrozen  = errors.New("the coordinator was paused")
	errLearned = errors.New("another peer knows a network with the same name or addresses")
)

func (c *creator) handleHold(ctx context.Context, from peer.Name, h hold) (holdResponse, error) {
	h.from = from
	if err := h.Network.check(); err != nil {
		return holdResponse{}, err
	}
	if slices.Contains(h.Probe, c.cluster.self()) {
		if err := c.probeDisk(ctx); err != nil {
			return holdResponse{}, err
		}
	}
	if refusal := c.catalog.addHold(h); refusal != (holdResponse{}) {
		return refusal, nil
	}
	// The hold is in place, so nothing can start to use the subnet after this check.
	inUse := c.catalog.allocatedIn
	if h.Remove {
		inUse = c.catalog.memberOf
	}
	user := inUse(h.Network)
	if user != "" {
		c.catalog.dropHold(h.Network.ID, from)
	}
	return holdResponse{InUse: user}, nil
}

// probeDisk returns an error unless this peer can store its networks and its ranges.
func (c *creator) probeDisk(ctx context.Context) error {
	if err := c.ipam.Inspect().StoreError(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	c.catalog.store.update(func(*state) bool { return true })
	return c.catalog.store.saveSoon().wait(ctx)
}

// owners returns the owners of a subnet.
func (c *creator) owners(subnet netip.Prefix) []peer.Name {
	return slices.Sorted(maps.Keys(ownersOf(c.ipam.Inspect().Ring().Ranges, subnet)))
}

func (c *creator) handleRelease(_ context.Context, from peer.Name, id string) (struct{}, error) {
	c.catalog.dropHold(id, from)
	return struct{}{}, nil
}

// holdEverywhere asks all peers that have a Registry for a hold. The owners of the IPv4 subnet must
// grant it, because only they can have addresses there. A removal does not wait for owners that have only
// spare and virtual addresses. Any peer may refuse the hold. After an error, the holds are released again.
func (c *creator) holdEverywhere(ctx context.Context, h hold) error {
	required := map[peer.Name]bool{}
	for name := range c.cluster.registries {
		required[name] = false
	}
	owners := ownersOf(c.ipam.Inspect().Ring().Ranges, h.Network.Subnet)
	for name, o := range owners {
		_, known := required[name]
		// A peer without a Registry may own a part of the subnet, but it cannot have attached a member.
		if !h.Remove || (known || !c.cluster.isMember(name)) && c.mayHaveMembers(name, o, h.Network) {
			required[name] = true
		}
	}
	var mu sync.Mutex
	var granted, silent []peer.Name
	var failure error
	var wg sync.WaitGroup
	for name, must := range required {
		wg.Go(func() {
			response, err := c.requestHold(ctx, name, h, must)
			mu.Lock()
			defer mu.Unlock()
			if err == nil && response == (holdResponse{}) {
				granted = append(granted, name)
			} else if err == nil {
				failure = c.refusal(name, h, response)
			} else if must && errors.Is(err, gossip.ErrStopped) {
				failure = err // the owner is not to blame
			} else if must {
				silent = append(silent, name)
			}
		})
	}
	wg.Wait()
	if failure == nil && len(silent) > 0 {
		failure = c.unconfirmed(silent, owners, h.Network.Subnet)
	}
	if failure == nil {
		return nil
	}
	for _, name := range granted {
		wg.Go(func() { _ = c.cluster.call(context.WithoutCancel(ctx), name, "release", h.Network.ID, nil) }) // the hold also expires
	}
	wg.Wait()
	return failure
}

// requestHold asks one peer for a hold. It waits only briefly for a suspect peer whose grant is not required.
func (c *creator) requestHold(ctx context.Context, name peer.Name, h hold, required bool) (response holdResponse, err error) {
	timeout := holdTimeout
	if !required && !c.cluster.responds(name) {
		timeout = suspectTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err = c.cluster.calls.Call(ctx, name, "hold", h, &response)
	return response, err
}

// An unconfirmedError means that owners of a subnet did not respond to a request for a hold.
type unconfirmedError struct {
	error
	silent []peer.Name
	absent []peer.Name // the silent peers that are not in the mesh
}

// AbsentPeers returns the owners that are not in the mesh, so that a program can say how to remove them.
func (e *unconfirmedError) AbsentPeers() []peer.Name { return e.absent }

// unconfirmed returns the error for silent owners. It includes the peer name, because several peers may have
// the same nickname, such as the stations of one program.
func (c *creator) unconfirmed(silent []peer.Name, owners map[peer.Name]owner, subnet netip.Prefix) error {
	slices.Sort(silent)
	first := silent[0]
	return &unconfirmedError{
		fmt.Errorf("%s owns addresses in %s and did not confirm that the addresses are unused; peer %s is down, or has no named networks", owners[first].description, subnet, first),
		silent, slices.DeleteFunc(slices.Clone(silent), c.cluster.isMember),
	}
}

// mayHaveMembers reports whether an owner has allocated more than virtual addresses in a network. Its
// tokens may be older than its record, so the backends in the record count as well.
func (c *creator) mayHaveMembers(name peer.Name, o owner, n Network) bool {
	virtual, hasBackend := c.roster.index.useOf(name, n)
	return o.inUse > virtual || hasBackend
}

// refusal returns the error for a refused hold.
func (c *creator) refusal(from peer.Name, h hold, response holdResponse) error {
	switch n := response.Clash; {
	case response.InUse != "":
		m, _ := c.cluster.bus.Member(from)
		return fmt.Errorf("subnet %s is %w by %s on %s", h.Network.Subnet, ErrInUse, response.InUse, describe(from, m.Nickname))
	case n != nil && n.check() == nil:
		if c.replicator.admits(*n) { // otherwise the peer is about to learn that the network was removed
			c.catalog.learn(news{created: []entry{c.replicator.assess(*n)}})
		}
		return errLearned
	}
	return errBusy
}

func describe(name peer.Name, nickname string) string { return cmp.Or(nickname, name.String()) }
