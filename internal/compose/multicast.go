package compose

import (
	"context"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh/vswitch"
)

// pausePerAnnouncer paces the updates of the switch's multicast memberships. An update takes about half
// a microsecond for each peer, so the pause limits it to 1 % of a CPU when many peers restart together.
const pausePerAnnouncer = 50 * time.Microsecond

// followGroups passes the multicast memberships of other peers to the switch until ctx is done.
func (e *Engines) followGroups(ctx context.Context) error {
	for {
		select {
		case <-e.groupsChanged:
		case <-ctx.Done():
			return nil
		}
		groups := e.groups.Value()
		e.Switch.Forwarder().SetMemberships(groups)
		_ = backoff.Sleep(ctx, time.Duration(len(groups))*pausePerAnnouncer) // the select notices the end of ctx
	}
}

// membershipState is a *gossip.State. The interface keeps importers from compiling that generic type again.
type membershipState interface {
	Value() vswitch.Memberships
	Change(func(vswitch.Memberships) vswitch.Memberships)
}
