package network

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/internal/engine/backoff"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	// maxNetworks bounds the work per allocation and per status report.
	maxNetworks = 1024
	// maxAttempts is how many subnets a creation tries.
	maxAttempts = 16
	// coordinatorTimeout covers a few rounds of holds, each of which may wait for a frozen peer.
	coordinatorTimeout = 4 * holdTimeout
	// busyPause is the longest pause before a creation is repeated that collided with another.
	busyPause = 500 * time.Millisecond
)

type createRequest struct {
	Want Network `json:"want"`
	// Range6 and Default6 are the IPv6 prefixes of the requester. The coordinator may not use IPv6.
	Range6   netip.Prefix `json:"range6,omitzero"`
	Default6 netip.Prefix `json:"default6,omitzero"`
}

type createResponse struct {
	Network Network `json:"network,omitzero"`
	Refusal string  `json:"refusal,omitempty"`
	InUse   bool    `json:"inUse,omitempty"` // the refusal wraps ErrInUse
}

// remoteError is the coordinator's refusal.
type remoteError createResponse

func (e remoteError) Error() string        { return e.Refusal }
func (e remoteError) Is(target error) bool { return e.InUse && target == ErrInUse }

// Create returns the network with the name want.Name, and creates it if it does not exist. It ignores
// want.ID. A subnet that is zero is chosen automatically: an unused /24 of the default subnet, and
// an unused /64 of the IPv6 range.
//
// Create fails if the network exists with different subnets, or if a requested
// subnet overlaps another network. It also fails if a peer that owns a part of the subnet does not
// respond. The error wraps [ErrInUse] if the subnet has allocated addresses.
func (r *Registry) Create(ctx context.Context, want Network) (Network, error) {
	want.ID, want.Name = "", normalize(want.Name)
	n, err := r.create(ctx, want)
	if err == nil && (n.Subnet != cmp.Or(want.Subnet, n.Subnet) || n.Subnet6 != cmp.Or(want.Subnet6, n.Subnet6)) {
		err = fmt.Errorf("it already exists with the subnets %v", slices.DeleteFunc([]netip.Prefix{n.Subnet, n.Subnet6}, isZero))
	}
	if err != nil {
		return Network{}, fmt.Errorf("create network %s: %w", want.Name, err)
	}
	return n, nil
}

func isZero(p netip.Prefix) bool { return !p.IsValid() }

func (r *Registry) create(ctx context.Context, want Network) (Network, error) {
	if err := want.checkRequest(); err != nil {
		return Network{}, err
	}
	if n, err := r.Lookup(ctx, want.Name); !errors.Is(err, ErrNotFound) {
		return n, err
	}
	if err := r.cfg.IPAM.Prime(ctx); err != nil {
		return Network{}, err
	}
	request := createRequest{Want: want}
	if r.cfg.IPAM6 != nil {
		request.Range6, request.Default6 = r.cfg.IPAM6.Prefixes()
	}
	// Holds alone prevent duplicates, but many peers that ask for them at once would keep refusing each
	// other. So the peer with the lowest name creates the network, unless it does not respond.
	var response createResponse
	if err := r.calls.Call(ctx, r.coordinator(), "create", request, &response); err != nil {
		if response, err = r.coordinate(ctx, r.cfg.Bus.Self().Name, request); err != nil {
			return Network{}, err
		}
	}
	if response.Refusal != "" {
		return Network{}, remoteError(response)
	}
	n := response.Network
	if err := n.check(); err != nil {
		return Network{}, err
	}
	return n, r.learn(news{created: []Network{n}})
}

func (r *Registry) coordinator() peer.Name {
	for _, m := range r.cfg.Bus.Members() {
		if r.hasRecord(m.Name) {
			return m.Name
		}
	}
	return r.cfg.Bus.Self().Name
}

// coordinate creates one network at a time on behalf of other peers.
func (r *Registry) coordinate(ctx context.Context, from peer.Name, request createRequest) (createResponse, error) {
	if err := cmp.Or(request.Want.checkRequest(), r.WaitSync(ctx), r.cfg.IPAM.Prime(ctx)); err != nil {
		return createResponse{}, err
	}
	select {
	case r.creating <- struct{}{}:
		defer func() { <-r.creating }()
	case <-ctx.Done():
		return createResponse{}, ctx.Err()
	}
	n, err := r.carve(ctx, from, request)
	if err != nil {
		return createResponse{Refusal: err.Error(), InUse: errors.Is(err, ErrInUse)}, ctx.Err()
	}
	return createResponse{Network: n}, nil
}

// carve tries subnets until all peers grant the hold for one, and then records the network.
func (r *Registry) carve(ctx context.Context, from peer.Name, request createRequest) (n Network, err error) {
	var avoid []netip.Prefix
	timedOut := false
	for range maxAttempts {
		if n, err := r.list.Load().usable(request.Want.Name); !errors.Is(err, ErrNotFound) {
			return n, err
		}
		if n, err = r.propose(from, request, avoid, timedOut); err != nil {
			return n, err
		}
		var id [6]byte
		_, _ = rand.Read(id[:]) // never fails
		n.ID = hex.EncodeToString(id[:])
		switch err = r.holdEverywhere(ctx, hold{Network: n}); {
		case err == nil:
			r.cfg.Log.Info("network created", "network", n.Name, "id", n.ID, "subnet", n.Subnet)
			return n, r.learn(news{created: []Network{n}})
		case errors.Is(err, errLearned):
		case errors.Is(err, errBusy):
			if err := backoff.Sleep(ctx, mathrand.N(busyPause)); err != nil {
				return n, err
			}
		case request.Want.Subnet.IsValid() || ctx.Err() != nil:
			return n, err
		default:
			avoid, timedOut = append(avoid, n.Subnet), timedOut || !errors.Is(err, ErrInUse)
		}
	}
	return n, err
}

// Remove removes the network with a name or an ID from all peers, and returns its subnets to the
// default network. The error wraps [ErrNotFound], [ErrInUse] if the network has members, or
// [ErrConflict] if two networks have the name. Remove also fails if an unreachable peer had
// allocated addresses in the subnet, because that peer may have members.
func (r *Registry) Remove(ctx context.Context, name string) error {
	if err := r.WaitSync(ctx); err != nil {
		return fmt.Errorf("remove network %s: %w", name, err)
	}
	n, err := r.list.Load().find(normalize(name))
	if err != nil {
		return err
	}
	if err = r.holdEverywhere(ctx, hold{Network: n, Remove: true}); err == nil {
		r.cfg.Log.Info("network removed", "network", n.Name, "id", n.ID)
		err = r.learn(news{removed: []string{n.ID}})
		_ = r.records.Delete(networkKey + n.ID) // only saves space
	}
	if err != nil {
		return fmt.Errorf("remove network %s: %w", n.Name, err)
	}
	return nil
}
