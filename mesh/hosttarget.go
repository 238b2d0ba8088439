package mesh

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh/internal/dial"
	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/reason"
)

// This file has the connector's part of targets that name their host. See "Hosts in other networks" in
// docs/reference/mesh.md.

// The attempts to leave a public address start soon, because the private network may only have had an outage.
// They become rare, because between two sites they never succeed.
const (
	minLeavePublic = 5 * time.Second
	maxLeavePublic = 5 * time.Minute
)

var errPublicNeedsPassword = errors.New("a public address is dialled only with a password")

// checkNickname refuses a peer that has answered in place of the host of a target.
func (n *neighbour) checkNickname() error {
	want, got := n.target.Nickname(), n.Session.Remote.Nickname
	if want == "" || got == want {
		return nil
	}
	return fmt.Errorf("%w: found %.64q instead of %q", reason.ErrWrongPeer, got, want)
}

// metStranger reports whether an attempt that ended with err has reached somebody else than the peer that it
// was meant for. n is nil if no TCP connection was established.
func metStranger(n *neighbour, err error) bool {
	if n == nil {
		return false
	}
	return n.Session == nil || errors.Is(err, reason.ErrWrongPeer) || errors.Is(err, ErrOtherCluster)
}

// isAtAlternate reports whether a connection was dialled at an alternate address, and can be moved from there.
// Weave Net cannot replace a connection.
func (c *connector) isAtAlternate(n *neighbour) bool {
	return n.Outbound && n.Delta && c.planner.IsAlternate(n.Remote)
}

// leavePublic tries to replace a connection to a public or alternate address until that connection ends. It then
// serves the replacement, which ctx must therefore outlive.
func (c *connector) leavePublic(ctx context.Context, n *neighbour) {
	// A stranger may log each attempt as a wrong password.
	strangers := map[netip.AddrPort]time.Time{}

	pause := backoff.Delay{Min: minLeavePublic, Max: maxLeavePublic}
	for loop.Sleep(n.Context(), pause.Next()) {
		var addrs []netip.AddrPort
		<-c.loop.Do(func() { addrs = c.planner.PreferredAddrs(n.name()) })

		for _, addr := range addrs {
			if n.Context().Err() != nil || time.Now().Before(strangers[addr]) {
				continue
			}

			target := dial.Return(n.name(), addr)
			target.Direct = n.target.Direct
			err := c.dial(ctx, target, n.Session.ConnUID)
			if errors.Is(err, reason.ErrUnknown) || reason.Refused(err) {
				strangers[addr] = time.Now().Add(dial.RetryStranger)
			}
		}
	}
}
