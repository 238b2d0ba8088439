package cli

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/examples/weaver/internal/install"
)

// checkNeighbours refuses a change that could work only if the neighbours made it at the same time.
func (c *serviceChange) checkNeighbours(ctx context.Context) error {
	switch {
	case c.force:
		return nil
	case c.old.overridden:
		if err := checkProcess(ctx, c.service); err != nil {
			return fmt.Errorf("%w; nothing was changed; edit the drop-in, and pass --force", err)
		}
		return nil
	case c.before == nil:
		return nil
	}

	if err := install.CheckHandshakes(*c.before, c.next.level()); err != nil {
		if c.program && !c.newSettings {
			return c.refuseUpgrade(err)
		}
		return fmt.Errorf("%w, or pass --force; nothing was changed", err)
	}

	// An undo would return to the flags of the running daemon, even if the file has been edited since.
	running := c.old.withOptions(c.running)

	if err := c.checkCredentials(ctx, running); err != nil {
		return err
	}
	if err := c.checkMove(ctx, running); err != nil {
		return err
	}
	return install.CheckOverlays(*c.before, c.next.daemon.Overlays)
}

func (c *serviceChange) checkCredentials(ctx context.Context, running serviceConfig) error {
	// If the daemon's password has been lost from the files, this change may be the repair.
	if c.before.Router.Encryption && len(running.passwords()) == 0 {
		return nil
	}
	return install.CheckCredentials(ctx, *c.before, running.credentials(), c.next.credentials())
}

func (c *serviceChange) checkMove(ctx context.Context, running serviceConfig) error {
	next := c.next.daemon

	// With the same list of peers, the daemon also dials the addresses that it remembers.
	if next.Resume || slices.Equal(next.Peers, running.daemon.Peers) {
		return nil
	}

	var peers []string
	for _, p := range next.Peers {
		peers = append(peers, addPort(p, next.Port))
	}
	return install.CheckMove(ctx, *c.before, netip.AddrPortFrom(next.Host, next.Port), peers, c.next.credentials())
}
