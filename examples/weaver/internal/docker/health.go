package docker

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/moby/moby/api/types/container"

	"github.com/overweave/overweave/examples/weaver/api"
)

// Docker's defaults for health checks.
const defaultRetries, defaultInterval = 3, 30 * time.Second

// status is what the watcher remembers about a running container between its events.
type status struct {
	health  api.Health
	recheck time.Duration // if positive, the health may change without an event, so inspect again after this time
	shares  bool          // it is a backend in another container's network namespace
	warning string        // why its service label has no effect
	stop    stopState     // zero unless it is a backend
}

// updateStatus changes the status of a container, and returns the result.
func (w *Watcher) updateStatus(id string, change func(*status)) status {
	w.mu.Lock()
	defer w.mu.Unlock()
	s := w.statuses[id]
	change(&s)
	if w.statuses[id] = s; s == (status{}) {
		delete(w.statuses, id)
	}
	return s
}

func (w *Watcher) forgetStatus(id string) { w.updateStatus(id, func(s *status) { *s = status{} }) }

// reportStatus passes the service and the health of a running container to Config.Services.
func (w *Watcher) reportStatus(ctx context.Context, c container.InspectResponse) error {
	c.Config = cmp.Or(c.Config, new(container.Config))
	service, err := w.requestedService(ctx, c)
	if err != nil {
		return err
	}

	s := w.updateStatus(c.ID, func(s *status) {
		if s.health, s.recheck = healthOf(c); service == "" {
			return
		}
		s.shares = c.HostConfig != nil && (c.HostConfig.NetworkMode.IsContainer() || c.HostConfig.NetworkMode.IsHost())
		if rest := s.stop.update(c); rest > 0 {
			s.health, s.recheck = cmp.Or(s.health, api.NotReady), min(rest, cmp.Or(s.recheck, rest))
		}
	})
	if s.shares {
		return w.share(ctx, c, service, s.health)
	}
	return w.setStatus(ctx, c.ID, service, s.health)
}

func (w *Watcher) setStatus(ctx context.Context, id, service string, health api.Health) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return w.Services.SetStatus(ctx, id, service, health)
}

// healthOf returns the health of a running container, and a value for status.recheck.
//
// Docker reports a container as unhealthy from the moment it is paused until its next successful check,
// so the results of the checks have to decide. If the checks fail in that state, Docker sends no event,
// because the status that it reports does not change.
func healthOf(c container.InspectResponse) (health api.Health, recheck time.Duration) {
	state, check := cmp.Or(c.State.Health, new(container.Health)), cmp.Or(c.Config.Healthcheck, new(container.HealthConfig))
	failing := state.Status == container.Unhealthy && state.FailingStreak >= cmp.Or(check.Retries, defaultRetries)
	switch {
	case failing:
		return api.Unhealthy, 0
	case c.State.Paused || state.Status == container.Starting:
		return api.NotReady, 0
	case state.Status != container.Unhealthy:
		return "", 0
	}
	started, _ := time.Parse(time.RFC3339Nano, c.State.StartedAt) // the log includes the checks of earlier runs
	if !slices.ContainsFunc(state.Log, func(r *container.HealthcheckResult) bool { return r.ExitCode == 0 && r.Start.After(started) }) {
		health = api.NotReady
	}
	return health, min(max(cmp.Or(check.Interval, defaultInterval), time.Second), maxRetry)
}
