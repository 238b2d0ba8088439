package attach

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/internal/compose/nodeext"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/rpc"
)

// Calls returns the service for requests between nodes, to which other packages may add methods.
func (m *Manager) Calls() *rpc.Service { return m.calls }

// Declare creates a parked workload from a backup. want has the workload's identity, in the form
// in which it is stored. Declare fails if the ID is in use.
func (m *Manager) Declare(ctx context.Context, want store.Attachment, movable bool) error {
	unlock, err := m.Lock(ctx, want.ID)
	if err != nil {
		return err
	}
	defer unlock()

	want.Port = hostnet.PortName(m.cfg.Bridge, want.ID)
	want.Health = nodeext.Exited
	if err := m.vacateID(ctx, want, movable); err != nil {
		return err
	}

	_, err = m.change(ctx, store.Attachment{ID: want.ID}, false, func(c *change) error {
		// As in attachNew, a pending record owns the addresses in case the process is killed.
		pending := want
		pending.Pending = true
		pending.Addresses = nil
		pending.Kept = store.Kept{}
		if err := c.save(pending); err != nil {
			return err
		}
		if err := m.claimDeclared(ctx, want, movable); err != nil {
			return err
		}

		want.Keep = true
		if movable {
			want.Born = m.Moves.birth(want.ID)
		}
		return c.apply(ctx, want, nil)
	})
	if err != nil {
		return err
	}

	m.cfg.Log.Info("workload restored", "attachment", want.ID, "addresses", want.Addresses)
	return m.Moves.settle(ctx, want.ID)
}

// vacateID returns an error if a workload has the locked ID or its port. It removes a record that
// a killed process has left pending.
func (m *Manager) vacateID(ctx context.Context, want store.Attachment, movable bool) error {
	if r := m.Moves.Directory.Get(want.ID); movable && r.Live() {
		return fmt.Errorf("%w: %s is on %s", ErrElsewhere, want.ID, r.Place())
	}
	if other, taken := m.OfPort(want.Port); taken && other != want.ID {
		return fmt.Errorf("%s and %s would have the same interface name on the host", want.ID, other)
	}

	old, known := m.Get(want.ID)
	switch {
	case !known:
		return m.checkSetAside(want)
	case old.Pending && !old.Keep:
		return m.End(ctx, old)
	}
	return errors.New("another request has just attached it")
}

// claimDeclared claims exactly the addresses of a workload.
func (m *Manager) claimDeclared(ctx context.Context, want store.Attachment, movable bool) error {
	if want.NetworkID != "" { // the network may have been removed before the record was stored
		if _, err := m.Networks.Lookup(ctx, want.NetworkID); err != nil {
			return err
		}
	}

	// A workload that has moved has an IPv6 address from the block of its first host. Only that
	// host can claim the address, and it does so when it gets the workload's record.
	claims := slices.DeleteFunc(slices.Clone(want.Addresses), func(p netip.Prefix) bool {
		first, isMember := m.cfg.Bus.Member(ipam.BlockOwner(p.Addr()))
		return movable && isMember && first.Name != m.cfg.Bus.Self().Name
	})
	if len(claims) == 0 {
		return nil
	}

	_, err := m.addresses(ctx, want.ID, claims, netip.Prefix{})
	return err
}
