package docker

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/moby/moby/api/types/container"
	dockerclient "github.com/moby/moby/client"

	"github.com/overweave/overweave/examples/weaver/internal/accesslabel"
	"github.com/overweave/overweave/internal/engine/chans"
)

// Docker tells a driver neither the name nor the labels of a container, and it answers no requests while it restarts
// containers after its own start. The driver cannot start such a container with provisional rules, because it must decide
// at once whether the container gets Docker's bridge. If any container of this host has access rules, the driver
// therefore refuses. The starter in starter.go starts those containers when Docker responds.

const (
	// labelledKey stores whether any container of this host has labels for access rules.
	labelledKey = "docker/accessLabels"
	// postponedMark is in the error of a postponed start.
	postponedMark = "start postponed by weaver"
)

// Postpone implements [accesslabel.Restricter].
func (a *access) Postpone(ctx context.Context) error {
	if !a.anyLabelled() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, a.patience())
	defer cancel()
	if _, err := a.watcher.API().Ping(ctx, dockerclient.PingOptions{}); err != nil {
		chans.Wake(a.wake)
		return fmt.Errorf("%s until Docker can tell whether the container has access rules; without a restart policy, start it again yourself: %w", postponedMark, err)
	}
	return nil
}

// patience returns how long to wait for Docker, which is not expected to respond while it seems to be starting.
func (a *access) patience() time.Duration {
	if a.watcher.Connected().IsZero() {
		return startupTimeout
	}
	return labelTimeout
}

// identify returns the container that is joining a network. If Docker does not tell, and no container is known to have
// access rules, it returns the zero Summary.
func (a *access) identify(ctx context.Context, j accesslabel.Join) (container.Summary, error) {
	timeout := a.patience()
	if a.anyLabelled() { // Docker has just responded to Postpone
		timeout = labelTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	c, err := a.watcher.ContainerOf(ctx, j.Network, j.Endpoint)
	if err != nil && a.anyLabelled() {
		return c, fmt.Errorf("ask Docker whether the container has access rules: %w", err)
	}
	return c, nil
}

func (a *access) anyLabelled() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.labelled
}

func (a *access) setLabelled(labelled bool) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.labelled == labelled {
		return nil
	}
	if err := a.core.Save(labelledKey, labelled); err != nil {
		a.core.Log().Warn("use of access labels not stored", "err", err)
		return fmt.Errorf("store the use of access rules: %w", err)
	}
	a.labelled = labelled
	return nil
}

// ContainerCreated is called by the watcher.
func (a *access) ContainerCreated(labels map[string]string) {
	if accesslabel.Present(labels) {
		_ = a.setLabelled(true) // Restrict tries again
	}
}

// ContainersListed is called by the watcher.
func (a *access) ContainersListed(all []container.Summary) {
	chans.Wake(a.wake)
	// If this overwrites the value for a container that is newer than the list, its event restores the value.
	_ = a.setLabelled(slices.ContainsFunc(all, func(c container.Summary) bool { return accesslabel.Present(c.Labels) }))
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.findings, func(id string, _ finding) bool {
		return !slices.ContainsFunc(all, func(c container.Summary) bool { return c.ID == id })
	})
}
