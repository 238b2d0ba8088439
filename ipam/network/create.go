package network

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	mathrand "math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// maxNetworks bounds the work per allocation and per status report.
	maxNetworks = 1024
	// maxAttempts is how many subnets a creation tries.
	maxAttempts = 16
	// probedAttempts is how many of those attempts insist on owners with working disks. All owners may be sick
	// or slow, and then any subnet has to do.
	probedAttempts = 4
	// coordinatorTimeout covers a few rounds of holds, each of which may wait for a frozen peer.
	coordinatorTimeout = 4 * holdTimeout
	// pingTimeout is how long the coordinator may take to show that it is running.
	pingTimeout = time.Second
	// busyPause is the longest pause before a creation is repeated that collided with another.
	busyPause = 500 * time.Millisecond
)

// creator creates and removes networks, in agreement with the other peers.
type creator struct {
	cluster    *cluster
	catalog    *catalog
	replicator *replicator
	roster     *roster
	ipam       *ipam.Allocator
	ipam6      *ipam.BlockAllocator // may be nil
	log        *slog.Logger

	creating chan struct{} // has an element while this peer coordinates a creation
}

type createRequest struct {
	Want Network `json:"want"`
	// Token is random, and stays the same when the request is repeated.
	Token string `json:"token,omitempty"`
	// Range6 and Default6 are the IPv6 prefixes of the requester. The coordinator may not use IPv6.
	Range6   netip.Prefix `json:"range6,omitzero"`
	Default6 netip.Prefix `json:"default6,omitzero"`
}

// identify returns the ID for a proposed network. Two peers that carry out one request and choose the same
// subnets therefore create one network. The subnets are part of the hash, because all peers must have the
// same record for an ID.
func (r createRequest) identify(n Network) string {
	hash := sha256.Sum256(fmt.Append(nil, r.Token, " ", n.Name, " ", n.Subnet, " ", n.Subnet6))
	return hex.EncodeToString(hash[:6])
}

type createResponse struct {
	Network entry  `json:"network,omitzero"`
	Refusal string `json:"refusal,omitempty"`
	InUse   bool   `json:"inUse,omitempty"` // the refusal wraps ErrInUse
}

// remoteError is the coordinator's refusal.
type remoteError createResponse

func (e remoteError) Error() string        { return e.Refusal }
func (e remoteError) Is(target error) bool { return e.InUse && target == ErrInUse }

func (c *creator) create(ctx context.Context, want Network) (Network, error) {
	if err := want.checkRequest(); err != nil {
		return Network{}, err
	}
	if n, err := c.replicator.lookup(ctx, want.Name); !errors.Is(err, ErrNotFound) {
		return n, err
	}
	if err := awaitRing(ctx, c.ipam); err != nil {
		return Network{}, err
	}
	request := c.newRequest(want)
	response, err := c.delegate(ctx, request)
	if err != nil || response.Refusal == "" && !c.replicator.admits(response.Network) { // the coordinator is down or outdated
		response, err = c.coordinate(ctx, c.cluster.self(), request)
	}
	if err != nil {
		return Network{}, err
	}
	if response.Refusal != "" {
		return Network{}, remoteError(response)
	}
	n := response.Network
	if err := n.check(); err != nil {
		return Network{}, err
	}
	c.catalog.learn(news{created: []entry{n}})
	c.replicator.expected.add(networkKey + n.ID) // the coordinator may fail before its record has spread
	return n.Network, c.secure(ctx, change{Created: n})
}

func (c *creator) newRequest(want Network) createRequest {
	request := createRequest{Want: want, Token: rand.Text()}
	if c.ipam6 != nil {
		request.Range6, request.Default6 = c.ipam6.Prefixes()
	}
	return request
}

// check implements [Registry.CheckCreate].
func (c *creator) check(want Network, planned []Network) error {
	if err := want.checkRequest(); err != nil {
		return err
	}

	// Create returns a network that has the name already.
	existing := slices.Concat(c.catalog.table.Load().list, planned)
	if slices.ContainsFunc(existing, func(n Network) bool { return n.Name == want.Name }) {
		return nil
	}
	return c.checkRoom(c.newRequest(want), existing)
}

// awaitRing waits until the allocator has a ring. Prime alone would also wait for the allocator's disk.
func awaitRing(ctx context.Context, a *ipam.Allocator) error {
	if a.Inspect().HasRing() {
		return nil
	}
	return a.Prime(ctx)
}

// delegate passes a request to the coordinator. Holds alone prevent duplicates, but many peers that ask for
// them at once would keep refusing each other.
func (c *creator) delegate(ctx context.Context, request createRequest) (response createResponse, err error) {
	coordinator := c.cluster.leaders()[0]
	// A creation may take seconds, so a ping finds out sooner that the coordinator is down.
	limited, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	if err := c.cluster.calls.Call(limited, coordinator, "ping", struct{}{}, nil); err != nil {
		return response, err
	}
	err = c.cluster.calls.Call(ctx, coordinator, "create", request, &response)
	return response, err
}

// coordinate creates one network at a time on behalf of other peers.
func (c *creator) coordinate(ctx context.Context, from peer.Name, request createRequest) (createResponse, error) {
	if err := cmp.Or(request.Want.checkRequest(), c.cluster.waitSync(ctx), awaitRing(ctx, c.ipam)); err != nil {
		return createResponse{}, err
	}
	select {
	case c.creating <- struct{}{}:
		defer func() { <-c.creating }()
	case <-ctx.Done():
		return createResponse{}, ctx.Err()
	}
	n, err := c.findOrCreate(ctx, from, request)
	if err != nil {
		return createResponse{Refusal: err.Error(), InUse: errors.Is(err, ErrInUse)}, ctx.Err()
	}
	e := c.catalog.entryOf(n.ID)
	e.Network = n // it may have been removed already
	return createResponse{Network: e}, nil
}

// findOrCreate returns the network with the requested name. If there is no such network, it proposes
// subnets until all peers grant the hold for a proposal.
func (c *creator) findOrCreate(ctx context.Context, from peer.Name, request createRequest) (Network, error) {
	lookup := func() (Network, error) { return c.catalog.table.Load().usable(request.Want.Name) }
	fixedSubnet := request.Want.Subnet.IsValid()
	var (
		refused []netip.Prefix // the subnets of earlier attempts
		silent  []peer.Name    // the owners that have not confirmed those subnets
		lastErr error
	)
	for attempt := range maxAttempts {
		// Another peer may have created the network since the previous attempt.
		existing, err := c.replicator.find(ctx, lookup)
		if !errors.Is(err, ErrNotFound) {
			return existing, err
		}

		proposal, err := c.propose(from, request, refused, silent)
		if err != nil {
			return Network{}, err
		}
		proposal.ID = request.identify(proposal)
		h := hold{Network: proposal}
		if !fixedSubnet && attempt < probedAttempts {
			h.Probe = c.owners(proposal.Subnet)
		}
		err = c.holdAndRecord(ctx, h)
		if err == nil {
			return proposal, nil
		}

		lastErr = err
		switch {
		case errors.Is(err, errFrozen), errors.Is(err, errLearned):
			// The proposal was based on an outdated catalog, so start again with the lookup.
		case errors.Is(err, errBusy):
			// A random pause keeps the two creations from colliding again.
			if err := backoff.Sleep(ctx, mathrand.N(busyPause)); err != nil {
				return Network{}, err
			}
		case fixedSubnet, ctx.Err() != nil:
			// There is no other subnet to try, or no time to try it.
			return Network{}, err
		default:
			refused = append(refused, proposal.Subnet)
			if unconfirmed, ok := errors.AsType[*unconfirmedError](err); ok {
				silent = append(silent, unconfirmed.silent...)
			}
		}
	}
	return Network{}, lastErr
}

// holdAndRecord asks all peers for the hold, and records its network if they grant the hold in time.
func (c *creator) holdAndRecord(ctx context.Context, h hold) error {
	began := time.Now()
	err := c.holdEverywhere(ctx, h)
	if err != nil {
		return err
	}
	if time.Since(began) > holdLife/2 {
		return errFrozen // the holds may have expired, and the requester may have created the network
	}

	n := h.Network
	c.log.Info("network created", "network", n.Name, "id", n.ID, "subnet", n.Subnet)
	c.catalog.learn(news{created: []entry{{Network: n, Created: time.Now().UnixMilli()}}})
	c.catalog.republish(n.ID)
	return nil
}

// remove implements [Registry.Remove].
func (c *creator) remove(ctx context.Context, name string) error {
	if err := c.cluster.waitSync(ctx); err != nil {
		return fmt.Errorf("remove network %s: %w", name, err)
	}
	n, err := c.replicator.find(ctx, func() (Network, error) { return c.catalog.table.Load().find(normalize(name)) })
	if err != nil {
		return err
	}
	err = c.holdEverywhere(ctx, hold{Network: n, Remove: true})
	if err == nil {
		c.log.Info("network removed", "network", n.Name, "id", n.ID)
		c.catalog.learn(news{removed: []string{n.ID}})
		c.cluster.announceRemoval(n.ID)
		err = c.secure(ctx, change{Removed: n.ID})
	}
	if err != nil {
		return fmt.Errorf("remove network %s: %w", n.Name, err)
	}
	return nil
}
