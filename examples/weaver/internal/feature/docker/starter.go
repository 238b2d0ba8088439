package docker

import (
	"context"
	"errors"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/container"
	dockerclient "github.com/moby/moby/client"
	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/examples/weaver/docker/plugin"
	"github.com/overweave/overweave/internal/engine/backoff"
)

const (
	// starterPause gives Docker the time to record a failed start.
	starterPause = time.Second
	// maxRounds limits the rounds after one wake-up. Their pauses double, and add up to two minutes.
	maxRounds = 8
	// parallelStarts keeps a container that waits for an address from delaying all other containers.
	parallelStarts = 8
)

var (
	// absenceError matches the error of a start that failed only because the daemon was not available.
	absenceError = regexp.MustCompile(strings.Join([]string{
		postponedMark,
		`weaver does not serve Docker networks`,                   // from the plugin's relay
		`unix \S*/` + plugin.Name + `\.sock: `,                    // the relay was killed
		`(plugin|driver) "?` + plugin.Name + `"? (not found|in )`, // Docker has started before the relay
	}, "|"))
	// driverError matches any error that a plugin has returned.
	driverError = regexp.MustCompile(`\b(Ipam|Network)Driver\.\w+: `)
)

// A starter starts the containers that failed to start only because the daemon was not available. Docker never
// repeats a failed start, whatever the restart policy says.
//
// Docker stores the error with the container until the container runs again. The starter therefore needs no list of
// its own, and ignores the containers that were stopped or have used up their retries: Docker has not tried to start
// them. Docker keeps no trace of `docker stop` for a container that has failed already.
type starter struct {
	docker func() *dockerclient.Client
	wake   <-chan struct{}
	log    *slog.Logger

	mu sync.Mutex
	// refused has the errors, by container ID, with which the driver has refused the starter's own attempts, for example
	// because it was still waiting for other hosts. They have replaced the errors that absenceError matched.
	refused map[string]string
}

func newStarter(docker func() *dockerclient.Client, wake <-chan struct{}, log *slog.Logger) *starter {
	return &starter{docker: docker, wake: wake, log: log, refused: map[string]string{}}
}

// run starts containers after each wake-up, until ctx is canceled.
func (s *starter) run(ctx context.Context) error {
	var retry <-chan time.Time
	for rounds := 0; ; {
		select {
		case <-s.wake:
			rounds = 0
		case <-retry:
		case <-ctx.Done():
			return nil
		}
		if backoff.Sleep(ctx, starterPause) != nil {
			return nil
		}
		retry = nil
		rounds++
		if s.round(ctx) && rounds < maxRounds {
			retry = time.After(starterPause << (rounds - 1))
		}
	}
}

// round starts the containers that are due, and reports whether another round may start more. It waits while Docker
// is starting. If Docker is down, the watcher wakes the starter when Docker is back.
func (s *starter) round(ctx context.Context) (again bool) {
	failed, err := s.listFailed(ctx)
	if err != nil {
		return !dockerclient.IsErrConnectionFailed(err)
	}
	var starts errgroup.Group
	starts.SetLimit(parallelStarts)
	for _, c := range failed {
		if s.isDue(c) {
			starts.Go(func() error { return s.start(ctx, c, failed) })
		}
	}
	return starts.Wait() != nil
}

// listFailed returns the containers with a restart policy whose last start has failed.
func (s *starter) listFailed(ctx context.Context) (failed []container.InspectResponse, err error) {
	all, err := s.docker().ContainerList(ctx, dockerclient.ContainerListOptions{All: true})
	if err != nil {
		return nil, err
	}
	for _, summary := range all.Items {
		if summary.State == container.StateRunning || summary.State == container.StatePaused {
			continue
		}
		c, hasFailed, err := s.inspect(ctx, summary.ID)
		if err != nil {
			return nil, err
		}
		if hasFailed {
			failed = append(failed, c)
		}
	}
	return failed, nil
}

// inspect returns a container, and whether it has a restart policy and its last start has failed. Docker responds
// only after a start that is in progress has ended.
func (s *starter) inspect(ctx context.Context, id string) (c container.InspectResponse, hasFailed bool, err error) {
	found, err := s.docker().ContainerInspect(ctx, id, dockerclient.ContainerInspectOptions{})
	if errdefs.IsNotFound(err) {
		return c, false, nil
	}
	c = found.Container
	if err != nil || c.State == nil || c.HostConfig == nil {
		return c, false, err
	}
	return c, c.State.Error != "" && (!c.State.Running || c.State.Restarting) && !c.HostConfig.RestartPolicy.IsNone(), nil
}

func (s *starter) isDue(c container.InspectResponse) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	refusal, tried := s.refused[c.ID]
	return absenceError.MatchString(c.State.Error) || tried && strings.Contains(refusal, c.State.Error)
}

// start starts a container, and then the failed containers that depend on it. It returns an error if
// another attempt may succeed.
func (s *starter) start(ctx context.Context, listed container.InspectResponse, failed []container.InspectResponse) error {
	c, hasFailed, err := s.inspect(ctx, listed.ID) // the user may have started and stopped it meanwhile
	name := strings.TrimPrefix(c.Name, "/")
	switch {
	case err != nil || !hasFailed:
		return err
	case c.State.Restarting:
		return errors.New("the failed restart has not ended yet")
	case mayLackNetwork(c):
		s.log.Warn("container not started, because Docker may have removed one of its networks; create it again", "container", name)
		return nil
	}
	_, err = s.docker().ContainerStart(ctx, c.ID, dockerclient.ContainerStartOptions{})
	if err != nil {
		return s.noteFailure(ctx, c.ID, name, err)
	}
	s.setRefusal(c.ID, "")
	s.log.Info("container started after a failed start", "container", name)
	for _, other := range failed {
		if waitsFor(other, c) {
			err = errors.Join(err, s.start(ctx, other, failed))
		}
	}
	return err
}

// noteFailure handles the error of a start, and returns it if another attempt may succeed.
func (s *starter) noteFailure(ctx context.Context, id, name string, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	s.log.Warn("container not started", "container", name, "err", err)
	if !driverError.MatchString(err.Error()) {
		s.setRefusal(id, "")
		return nil
	}
	s.setRefusal(id, err.Error())
	return err
}

func (s *starter) setRefusal(id, text string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if text == "" {
		delete(s.refused, id)
	} else {
		s.refused[id] = text
	}
}

// mayLackNetwork reports whether a container could start without one of its networks, and so without its access rules.
// If the driver fails at the last step, recent versions of Docker remove the network from the container's settings.
func mayLackNetwork(c container.InspectResponse) bool {
	return strings.Contains(c.State.Error, "NetworkDriver.Join")
}

// waitsFor reports whether a container has failed to start because another container, whose namespace it shares or
// to which it has a link, was not running.
func waitsFor(c, other container.InspectResponse) bool {
	if !strings.Contains(c.State.Error, "running") { // the rest of the wording depends on Docker's version
		return false
	}
	config := c.HostConfig
	refs := []string{config.NetworkMode.ConnectedContainer(), config.PidMode.Container(), config.IpcMode.Container()}
	for _, link := range config.Links {
		target, _, _ := strings.Cut(link, ":")
		refs = append(refs, target)
	}
	return slices.ContainsFunc(refs, func(ref string) bool {
		return ref != "" && (other.Name == "/"+strings.TrimPrefix(ref, "/") || strings.HasPrefix(other.ID, ref))
	})
}
