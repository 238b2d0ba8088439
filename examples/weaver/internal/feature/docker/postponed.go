package docker

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/container"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/docker/accesslabel"
	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
	"github.com/overweave/overweave/internal/base/chans"
)

// Docker tells a driver neither the name nor the labels of a container, and it answers no requests while it restarts
// containers after its own start. The driver cannot start such a container with provisional rules, because it must decide
// at once whether the container gets Docker's bridge. Unless it knows that no container of this host has access rules, the
// driver therefore refuses. The starter in starter.go starts those containers when Docker responds.

const (
	// labelledKey stores whether any container of this host has labels for access rules. It is missing
	// until the daemon has reached Docker's API.
	labelledKey = "docker/accessLabels"
	// postponedMark is in the error of a postponed start.
	postponedMark = "start postponed by weaver"
)

// labelUse says whether the containers of this host have labels for access rules.
type labelUse int

const (
	unknownLabels labelUse = iota // Docker has never listed its containers
	noLabels
	someLabels
)

func loadLabelUse(records core.Records) labelUse {
	var labelled bool
	found, err := records.Load(labelledKey, &labelled)
	switch {
	case err != nil:
		return unknownLabels
	case labelled:
		return someLabels
	case found:
		return noLabels
	}

	// Release 0.9 stores the key only once it has seen labels, but it stores the data directory after each listing.
	if (hostsFiles{records}).dataRoot() != "" {
		return noLabels
	}
	return unknownLabels
}

// errOtherEngine means that the API belongs to another engine than the one that is calling the driver.
var errOtherEngine = errors.New("the engine at that address does not have the container's network")

// Postpone implements [plugin.Endpoints].
func (a *access) Postpone(ctx context.Context, network string) error {
	if a.ignoresLabels() {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, a.patience())
	defer cancel()

	var err error
	switch {
	case a.mayHaveLabels():
		err = a.findNetwork(ctx, network)
	case a.watcher.Connected().IsZero():
		// A starting Docker listens before it restarts containers, so this check costs a boot nothing. If it fails,
		// the address is wrong, and the daemon would not notice the first container with labels.
		err = a.watcher.Probe(ctx)
	case !a.watcher.HasNetwork(network):
		// The network is either new, or unknown to the engine that we watch. A slow response says neither.
		if err = a.findNetwork(ctx, network); ctx.Err() != nil {
			err = nil
		}
	}
	if err != nil {
		return a.postponed("whether the container has access rules", err)
	}
	return nil
}

// findNetwork returns an error unless the API responds, and belongs to the engine that has a network.
func (a *access) findNetwork(ctx context.Context, id string) error {
	err := a.watcher.CheckNetwork(ctx, id)
	if errdefs.IsNotFound(err) {
		return errOtherEngine
	}
	return err
}

// postponed returns the error for a start that has to wait until Docker answers a question, and wakes the starter.
func (a *access) postponed(question string, cause error) error {
	chans.Wake(a.wake)
	return fmt.Errorf("%s until Docker's API at %s can tell %s: %w; if Docker has finished starting, correct the daemon's --docker-api; "+
		"without a restart policy, start the container again yourself", postponedMark, a.watcher.API().DaemonHost(), question, cause)
}

// patience returns how long to wait for Docker, which is not expected to respond while it seems to be starting.
func (a *access) patience() time.Duration {
	if a.watcher.Connected().IsZero() {
		return startupTimeout
	}
	return labelTimeout
}

// identify returns the container that is joining a network. If Docker does not tell, and no container is expected to have
// access rules, it returns the zero Summary.
func (a *access) identify(ctx context.Context, j plugin.Join) (container.Summary, error) {
	timeout := a.patience()
	if a.mayHaveLabels() { // Docker has just responded to Postpone
		timeout = labelTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	c, err := a.watcher.ContainerOf(ctx, j.Network, j.Endpoint)
	if errdefs.IsNotFound(err) && !a.ignoresLabels() { // Postpone cannot tell before the watcher has connected
		return c, fmt.Errorf("ask Docker's API at %s whether the container has access rules: %w; correct the daemon's --docker-api",
			a.watcher.API().DaemonHost(), errOtherEngine)
	}
	if err != nil && a.mayHaveLabels() {
		return c, fmt.Errorf("ask Docker whether the container has access rules: %w", err)
	}
	return c, nil
}

func (a *access) labelUse() labelUse {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.labels
}

// ignoresLabels reports whether the operator lets containers start while the API is unreachable. That
// choice ends when a container is known to have access rules.
func (a *access) ignoresLabels() bool { return a.optionalAPI && a.labelUse() != someLabels }

// mayHaveLabels reports whether no container may start before Docker has told us its labels.
func (a *access) mayHaveLabels() bool { return a.labelUse() != noLabels && !a.ignoresLabels() }

func (a *access) setLabelUse(use labelUse) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.labels == use {
		return nil
	}
	if err := a.core.Save(labelledKey, use == someLabels); err != nil {
		a.core.Log().Warn("use of access labels not stored", "err", err)
		return fmt.Errorf("store the use of access rules: %w", err)
	}
	a.labels = use
	return nil
}

// ContainerCreated is called by the watcher.
func (a *access) ContainerCreated(labels map[string]string) {
	if accesslabel.Present(labels) {
		_ = a.setLabelUse(someLabels) // restrict tries again
	}
}

// ContainersListed is called by the watcher.
func (a *access) ContainersListed(all []container.Summary) {
	chans.Wake(a.wake)

	use := noLabels
	if slices.ContainsFunc(all, func(c container.Summary) bool { return accesslabel.Present(c.Labels) }) {
		use = someLabels
	}
	// If this overwrites the value for a container that is newer than the list, its event restores the value.
	_ = a.setLabelUse(use)

	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.findings, func(id string, _ finding) bool {
		return !slices.ContainsFunc(all, func(c container.Summary) bool { return c.ID == id })
	})
}
