package docker

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/events"
	dockerclient "github.com/moby/moby/client"
	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/examples/weaver/internal/systemdunit"
	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
)

const (
	// starterPause gives Docker the time to record a failed start.
	starterPause = time.Second
	// parallelStarts keeps a container that waits for an address from delaying the containers of other networks.
	parallelStarts = 8
)

// connection is the part of the watcher that the starter uses.
type connection interface {
	API() *dockerclient.Client
	Connected() time.Time
}

// A starter starts the containers whose start has failed because the daemon was down, or because the driver had to
// wait for too long. Docker never repeats a failed start, whatever the restart policy says. The starter lists
// these containers as problems until they run.
//
// Docker stores the error with the container until the container runs again. The starter therefore finds the
// containers again after a restart of the daemon. It ignores the containers that were stopped or have used up their
// retries, because Docker has not tried to start them.
type starter struct {
	docker    connection
	obstacles func() []obstacle
	stops     *stops
	waiting   *waitList

	wake    <-chan struct{} // Docker is running, or is about to respond
	changed chan struct{}   // the list of waiting containers may be out of date
}

func newStarter(docker connection, obstacles func() []obstacle, stops *stops, wake <-chan struct{}, log *slog.Logger) *starter {
	return &starter{docker: docker, obstacles: obstacles, stops: stops, waiting: &waitList{log: log}, wake: wake, changed: make(chan struct{}, 1)}
}

// noteDriverError handles the error of a driver call, and returns the error for Docker.
func (s *starter) noteDriverError(err error) error {
	if !isTemporary(err) || waitError.MatchString(err.Error()) {
		return err
	}

	chans.Wake(s.changed)
	return fmt.Errorf("%s: %w", notReadyMark, err)
}

// noteEvent handles the event of a container.
func (s *starter) noteEvent(id string, action events.Action) {
	stopped := s.stops.noteEvent(id, action)

	// An update can give a restart policy to a container that has failed earlier.
	if stopped || action == events.ActionUpdate || s.waiting.has(id) {
		chans.Wake(s.changed)
	}
}

// run starts containers until ctx is canceled. It has no timer while no attempt is scheduled.
func (s *starter) run(ctx context.Context) error {
	var (
		poll      <-chan time.Time
		obstacles []obstacle
		outdated  bool // Docker has to list its containers again
	)
	listDelay := backoff.Delay{Min: starterPause, Max: maxRetryDelay}

	for {
		woken := false
		select {
		case <-s.wake:
			woken = true
			outdated = true
		case <-s.changed:
			outdated = true
		case <-poll:
		case <-ctx.Done():
			return nil
		}
		if backoff.Sleep(ctx, starterPause) != nil {
			return nil
		}

		previous := obstacles
		obstacles = s.obstacles()
		gone := func(o obstacle) bool { return !slices.Contains(obstacles, o) }
		if woken || slices.ContainsFunc(previous, gone) {
			s.waiting.retryAll()
		}

		pause := starterPause
		needed := outdated || s.waiting.any((*waiter).isDue)
		if needed && (woken || s.dockerRuns(ctx)) {
			outdated = s.round(ctx) != nil
			if outdated {
				pause = listDelay.Next()
			} else {
				listDelay.Reset()
			}
		}

		poll = nil
		if outdated || s.waiting.any((*waiter).isScheduled) {
			poll = time.After(pause)
		}
	}
}

// dockerRuns reports whether the starter may send a request. If the operator has stopped Docker, a request would
// make systemd start it again.
func (s *starter) dockerRuns(ctx context.Context) bool {
	if s.docker.Connected().IsZero() {
		return false
	}

	// The watcher stays connected while Docker is shutting down.
	return s.docker.API().DaemonHost() != dockerclient.DefaultDockerHost || !systemdunit.AwaitsActivation(ctx, "docker")
}

// round updates the waiters, and starts the waiters that are due. It waits while Docker is starting, and fails
// if Docker does not describe its containers.
func (s *starter) round(ctx context.Context) error {
	failed, err := s.stops.filter(func() ([]container.InspectResponse, error) { return listFailed(ctx, s.docker.API()) })
	if err != nil {
		return err
	}

	var starts errgroup.Group
	starts.SetLimit(parallelStarts)
	for _, queue := range s.waiting.queues(s.waiting.update(failed)) {
		starts.Go(func() error { return s.startQueue(ctx, queue) })
	}
	return starts.Wait()
}

// startQueue starts waiters in order, until a waiter has to go on waiting.
func (s *starter) startQueue(ctx context.Context, queue []string) error {
	for i, id := range queue {
		if err := s.start(ctx, id); err != nil {
			return err
		}
		if s.waiting.delayBehind(id, queue[i+1:]) {
			break
		}
	}
	return nil
}

// start starts a waiter. It returns an error only if the container's state is unknown.
func (s *starter) start(ctx context.Context, id string) error {
	// Other starts may have taken a while, so the user may have started or stopped the container since the listing.
	c, hasFailed, err := inspectFailed(ctx, s.docker.API(), id)
	if err != nil {
		return err
	}
	if !hasFailed || s.stops.has(c) || mayLackNetwork(c) {
		chans.Wake(s.changed)
		return nil
	}
	if c.State.Restarting { // Docker has not finished the failed restart, and the waiter stays due
		return nil
	}

	// Docker aborts a start that is canceled before it reaches the driver. Its error would then replace the
	// error by which the next daemon recognizes the container, so a stop gives the request some time.
	request, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	stop := context.AfterFunc(ctx, func() {
		_ = backoff.Sleep(request, starterPause) // it ends early if the request has returned
		cancel()
	})
	defer stop()

	_, err = s.docker.API().ContainerStart(request, id, dockerclient.ContainerStartOptions{})
	if ctx.Err() != nil {
		return ctx.Err()
	}
	s.waiting.noteResult(id, err)

	// The error that Docker has stored decides whether the container is still waiting, and its dependents may be due.
	chans.Wake(s.changed)
	return nil
}
