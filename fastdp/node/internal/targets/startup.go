package targets

import (
	"context"
	"errors"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh"
)

const (
	// startupWindow is how long after its start a node fails if all peers refuse it. Later it keeps running,
	// because the cause may be a change on the other hosts.
	startupWindow   = 10 * time.Second
	startupInterval = 100 * time.Millisecond
)

// CheckStart watches the first connections. It returns an error if all peers report a duplicate name or a wrong
// password, so that the operator notices the mistake. A node with workloads must keep running in any case.
// A supervised node fails only for a duplicate name, which the next start changes.
func CheckStart(ctx context.Context, router *mesh.Router, supervised bool, hasWorkloads func() bool) error {
	pause := backoff.Delay{Min: startupInterval, Max: time.Second}
	ctx, cancel := context.WithTimeout(ctx, startupWindow)
	defer cancel()
	for backoff.Sleep(ctx, pause.Next()) == nil {
		st := router.LocalStatus()
		if len(st.Connections) > 0 || hasWorkloads() {
			return nil
		}

		err := hopeless(st.Targets)
		if supervised && errors.Is(err, mesh.ErrPassword) {
			return nil
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// hopeless returns the error of a target if all targets report a duplicate name or a wrong password. It ignores targets that are
// this peer itself.
func hopeless(targets []mesh.TargetStatus) (why error) {
	for _, t := range targets {
		switch {
		case errors.Is(t.Err, mesh.ErrNameTaken), errors.Is(t.Err, mesh.ErrPassword):
			if why == nil {
				why = t.Err
			}
		case t.State == "never": // this peer itself
		default:
			return nil
		}
	}
	return why
}
