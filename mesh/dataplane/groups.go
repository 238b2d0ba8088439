package dataplane

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/vswitch"
)

// pausePerAnnouncer paces the updates of the switch's multicast memberships. An update takes about half
// a microsecond for each peer, so the pause limits it to 1 % of a CPU when many peers restart together.
const pausePerAnnouncer = 50 * time.Microsecond

// groups exchanges the multicast memberships of the switch with the other peers.
type groups struct {
	state   membershipState
	changed chan struct{} // wakes follow
}

// membershipState is a *gossip.State. The interface keeps importers from compiling that generic type again.
type membershipState interface {
	Value() vswitch.Memberships
	Change(func(vswitch.Memberships) vswitch.Memberships)
	Close() error
}

func newGroups() *groups { return &groups{changed: make(chan struct{}, 1)} }

// join opens the gossip channel. It must precede announce and follow.
func (g *groups) join(bus gossip.Bus) (err error) {
	changed := func(vswitch.Memberships) { chans.Wake(g.changed) }

	// Memberships only save copies, and protect nothing, so a leaf may learn of them late.
	g.state, err = gossip.NewState(bus, vswitch.MulticastChannel, nil, vswitch.ParseMemberships, changed, gossip.Deferrable())
	if errors.Is(err, gossip.ErrChannelTaken) {
		return fmt.Errorf("the router has a data plane already; list all carriers in one call of Attach: %w", err)
	}
	return err
}

// announce implements vswitch.SwitchConfig.Announce.
func (g *groups) announce(m vswitch.Memberships) {
	g.state.Change(func(vswitch.Memberships) vswitch.Memberships { return m })
}

// follow passes the memberships of other peers to the switch until ctx is done.
func (g *groups) follow(ctx context.Context, f *vswitch.Forwarder) error {
	for {
		select {
		case <-g.changed:
		case <-ctx.Done():
			return nil
		}

		all := g.state.Value()
		f.SetMemberships(all)
		_ = backoff.Sleep(ctx, time.Duration(len(all))*pausePerAnnouncer) // the select notices the end of ctx
	}
}
