// Package group runs the goroutines of a daemon, and stops all of them when one fails.
package group

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/internal/base/backoff"
)

// errEnded is reported for a service that returned nil before it was canceled.
var errEnded = errors.New("ended unexpectedly")

// Group runs named goroutines until its context is canceled or one of them fails.
type Group struct {
	group *errgroup.Group
	ctx   context.Context
}

// New returns an empty group whose functions are canceled with ctx.
func New(ctx context.Context) *Group {
	g, ctx := errgroup.WithContext(ctx)
	return &Group{g, ctx}
}

// Context returns the context that the functions of the group receive.
func (g *Group) Context() context.Context { return g.ctx }

// Wait waits until all functions have returned, and returns the first error.
func (g *Group) Wait() error { return g.group.Wait() }

// Service starts a function that must run until it is canceled. If it returns earlier, even without
// an error, the group fails.
func (g *Group) Service(name string, run func(context.Context) error) {
	g.Task(name, func(ctx context.Context) error {
		err := run(ctx)
		if err == nil && ctx.Err() == nil {
			return errEnded
		}
		return err
	})
}

// Task starts a function that may finish at any time. If it returns an error, the group fails.
func (g *Group) Task(name string, run func(context.Context) error) {
	g.group.Go(func() error {
		err := run(g.ctx)
		switch {
		case err == nil, errors.Is(err, context.Canceled):
			return nil
		case err == errEnded:
			return fmt.Errorf("%s %w", name, err)
		}
		return fmt.Errorf("%s: %w", name, err)
	})
}

// Every starts a service that calls f after each interval.
func (g *Group) Every(interval time.Duration, f func()) {
	g.group.Go(func() error {
		for backoff.Sleep(g.ctx, interval) == nil {
			f()
		}
		return nil
	})
}
