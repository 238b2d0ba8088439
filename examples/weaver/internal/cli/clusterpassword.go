package cli

import (
	"context"
	"errors"
	"fmt"

	"github.com/overweave/overweave/examples/weaver/internal/addon"
	"github.com/overweave/overweave/examples/weaver/internal/protection"
)

// This file has the part of a clusterRun that applies the rules of package protection. All nodes share one
// Secret, so only the node that founds the network is in a position to refuse a guessable password.

// checkPassword returns an error if the node must not start with its password, or without a password.
func (r *clusterRun) checkPassword(ctx context.Context) error {
	c := &r.config

	// The daemon cannot tell a founder from a node that is added to a running cluster.
	c.Security.Joining = true
	if _, err := c.Secure(); errors.Is(err, protection.ErrNoPassword) {
		return fmt.Errorf("the add-on needs a new manifest: %w", addon.ErrNoPassword)
	}

	weak := c.CheckPasswords(c.ListedPasswords())
	hasNetwork := r.foreign || len(r.state.Owners) > 0
	if hasNetwork || !errors.Is(weak, protection.ErrGuessable) {
		return nil
	}
	weak = fmt.Errorf("a new network needs another password in its Secret: %w", weak)

	// The decision precedes the daemon's start, because a stranger who guessed the password could send it a ring.
	var founded bool
	err := awaitAnswer(ctx, 0, c.Log, func(ctx context.Context) (err error) {
		founded, err = r.addon.IsFounded(ctx)
		return err
	})
	if err != nil {
		return err
	}
	if !founded {
		r.reportRefusal(ctx, weak)
		return weak
	}

	// The other nodes may be deleted before they have sent their ring. The next run then decides again, with
	// the Secret's current password.
	r.addon.MayFound = func() error {
		r.restart()
		return weak
	}
	return nil
}

// reportRefusal shows the reason for the add-on's exit in the Node, where administrators look first.
func (r *clusterRun) reportRefusal(ctx context.Context, cause error) {
	ctx, cancel := context.WithTimeout(ctx, apiTimeout)
	defer cancel()

	if err := r.addon.ReportRefusal(ctx, cause); err != nil {
		r.config.Log.Warn("node conditions not updated", "err", err)
	}
}
