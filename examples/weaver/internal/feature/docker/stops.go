package docker

import (
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/events"

	"github.com/overweave/overweave/examples/weaver/internal/core"
)

const (
	stopsKey = "docker/stops"

	// maxStopLag is how soon Docker reports a stop after the exit that the stop has caused.
	maxStopLag = 10 * time.Second
)

// stops remembers the containers that the user has stopped although their start has failed. It is safe
// for concurrent use.
//
// Most stops need no record. A container that was stopped while it ran, or while it awaited its restart, has no
// error, so the starter ignores it. Docker ignores a stop of a container that is already down, and leaves no
// trace of the command. That leaves a stop that overlaps a failing restart: if Docker accepts that stop, it
// keeps the error, and its API shows the stop only as an event.
type stops struct {
	records core.Records
	log     *slog.Logger

	mu sync.Mutex
	// signalled has the containers that were sent a signal since their start, by ID. The value is the time
	// of the container's exit, or zero while it is running.
	signalled map[string]time.Time
	// recent has the stopped containers that filter has not checked for an error yet, by ID.
	recent map[string]bool
	// stored has the containers that stay down, by ID. The value is the time of the container's last
	// start, which tells whether the user has started the container again while the daemon was down.
	stored map[string]string
}

func loadStops(records core.Records, log *slog.Logger) *stops {
	s := &stops{records: records, log: log, signalled: map[string]time.Time{}, recent: map[string]bool{}}
	_, _ = records.Load(stopsKey, &s.stored) // an invalid record counts as missing
	return s
}

// beginSession is called when the watcher has connected. Docker stops all containers when it shuts down,
// and those events do not mean that the user wants the containers to stay down.
func (s *stops) beginSession() {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.signalled)
	clear(s.recent)
}

// noteEvent handles an event, and reports whether it has stopped a container that had no process.
func (s *stops) noteEvent(id string, action events.Action) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	exited, signalled := s.signalled[id]

	switch action {
	case events.ActionKill:
		s.signalled[id] = time.Time{}
	case events.ActionDie:
		if signalled {
			s.signalled[id] = time.Now()
		}
	case events.ActionStart, events.ActionDestroy:
		delete(s.signalled, id)
		delete(s.recent, id)
	case events.ActionStop:
		// If this stop has sent the signal, the container was running. An error then comes from a later
		// start, as in `docker restart`.
		wasRunning := signalled && (exited.IsZero() || time.Since(exited) < maxStopLag)
		if !wasRunning {
			s.recent[id] = true
			return true
		}
	}
	return false
}

// has reports whether the user has stopped a container whose start has failed.
func (s *stops) has(c container.InspectResponse) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.hasLocked(c)
}

func (s *stops) hasLocked(c container.InspectResponse) bool {
	started, isStored := s.stored[c.ID]
	return s.recent[c.ID] || (isStored && started == c.State.StartedAt)
}

// filter calls list for all failed containers, and returns them without the stopped containers. It
// stores the stops of these containers, and forgets all other stops that it knew before the call.
func (s *stops) filter(list func() ([]container.InspectResponse, error)) (rest []container.InspectResponse, err error) {
	s.mu.Lock()
	checked := maps.Clone(s.recent)
	s.mu.Unlock()

	failed, err := list()
	if err != nil {
		return nil, err
	}

	s.mu.Lock()
	next := map[string]string{}
	for _, c := range failed {
		if s.hasLocked(c) {
			next[c.ID] = c.State.StartedAt
		} else {
			rest = append(rest, c)
		}
	}
	changed := !maps.Equal(next, s.stored)
	s.stored = next
	maps.DeleteFunc(s.recent, func(id string, _ bool) bool { return checked[id] })
	s.mu.Unlock()

	if !changed {
		return rest, nil
	}
	if err := s.records.Save(stopsKey, next); err != nil {
		s.log.Warn("stopped containers not stored; they may start after a restart of the daemon", "err", err)
	}
	return rest, nil
}
