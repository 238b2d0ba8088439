package docker

import (
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/moby/moby/api/types/container"

	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/base/backoff"
)

const (
	// minRetryDelay and maxRetryDelay bound the time between two attempts for a container, unless an obstacle
	// goes earlier. An attempt can block `docker inspect` and `docker rm` for 30 seconds, so the container
	// should be left alone for most of a long wait.
	minRetryDelay, maxRetryDelay = 5 * time.Second, 2 * time.Minute
	// maxRefusals limits the attempts that the driver refuses for another reason than a wait. Some of these
	// reasons pass, for example when the container's previous endpoint still has its address.
	maxRefusals = 8
)

// A waiter is a container that should be running.
type waiter struct {
	name   string
	reason string // the error of its last start

	// dependent is set if its start has failed because another waiter was not running.
	dependent bool
	// needs is the name of that other waiter, for as long as it is not running.
	needs string
	// unsafe is set if Docker may have removed one of the container's networks.
	unsafe bool
	// broken is set if the starter's own attempt has failed outside the driver, for example because a port is in use.
	broken bool
	// refusals counts the starter's own attempts that the driver has refused. The error of such an attempt has
	// replaced the error that waitError matched.
	refusals int

	delay backoff.Delay
	tried time.Time // when the last attempt has ended
	next  time.Time // of the next attempt; zero means at once
}

func newWaiter(c container.InspectResponse) *waiter {
	return &waiter{name: nameOf(c), reason: c.State.Error, delay: backoff.Delay{Min: minRetryDelay, Max: maxRetryDelay}}
}

// hasOwnError reports whether the container still has an error that is known to result from its wait, or from
// the starter's last attempt. waitError need not match such an error.
func (w *waiter) hasOwnError(c container.InspectResponse) bool {
	return (w.dependent || !w.tried.IsZero()) && strings.Contains(w.reason, c.State.Error)
}

func (w *waiter) isAbandoned() bool { return w.unsafe || w.broken || w.refusals >= maxRefusals }

func (w *waiter) isScheduled() bool { return w.needs == "" && !w.isAbandoned() }

func (w *waiter) isDue() bool { return w.isScheduled() && !time.Now().Before(w.next) }

// A waitList holds the waiters, and schedules the attempts to start them. It is safe for concurrent use, but
// update must not be called while attempts are in progress.
type waitList struct {
	log *slog.Logger

	mu   sync.Mutex
	byID map[string]*waiter
}

// has reports whether a container is waiting.
func (l *waitList) has(id string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.byID[id] != nil
}

// retryAll ends the delays of all waiters.
func (l *waitList) retryAll() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, w := range l.byID {
		w.next = time.Time{}
	}
}

// any reports whether any waiter has a property.
func (l *waitList) any(property func(*waiter) bool) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(slices.Collect(maps.Values(l.byID)), property)
}

// update replaces the waiters, given all failed containers, and returns the containers that are due.
func (l *waitList) update(failed []container.InspectResponse) (due []container.InspectResponse) {
	l.mu.Lock()
	defer l.mu.Unlock()

	previous := l.byID
	l.byID = map[string]*waiter{}
	for _, c := range failed {
		w := previous[c.ID]
		if w == nil || !w.hasOwnError(c) {
			if !waitError.MatchString(c.State.Error) {
				continue
			}
			if w == nil || w.dependent || w.refusals > 0 { // a new wait begins
				w = newWaiter(c)
			}
		}

		w.name = nameOf(c)
		w.reason = c.State.Error
		w.unsafe = mayLackNetwork(c)
		w.broken = !w.dependent && w.refusals == 0 && !waitError.MatchString(w.reason)
		w.needs = ""
		l.byID[c.ID] = w
	}

	for _, c := range failed {
		if l.byID[c.ID] != nil {
			l.addDependents(c, failed)
		}
	}

	for _, c := range failed {
		if w := l.byID[c.ID]; w != nil && w.isDue() {
			due = append(due, c)
		}
	}
	return due
}

// addDependents makes waiters of the failed containers that need a waiter, directly or indirectly. The caller
// holds mu.
func (l *waitList) addDependents(needed container.InspectResponse, failed []container.InspectResponse) {
	for _, c := range failed {
		w := l.byID[c.ID]
		if !waitsFor(c, needed) || (w != nil && w.needs != "") {
			continue
		}

		w = newWaiter(c)
		w.dependent = true
		w.needs = nameOf(needed)
		l.byID[c.ID] = w
		l.addDependents(c, failed)
	}
}

// queues divides the due containers into lists of IDs that can be started concurrently.
//
// Docker creates one endpoint at a time in each network. If several containers waited for the driver at once, their
// timeouts would add up, and all of them would be locked meanwhile. Such containers therefore share a queue. The
// container that was tried last comes last, because its wait may have a cause of its own, such as its --ip.
func (l *waitList) queues(due []container.InspectResponse) map[string][]string {
	l.mu.Lock()
	defer l.mu.Unlock()
	slices.SortStableFunc(due, func(a, b container.InspectResponse) int { return l.byID[a.ID].tried.Compare(l.byID[b.ID].tried) })

	queues := map[string][]string{}
	for _, c := range due {
		key := c.ID
		if strings.Contains(c.State.Error, notReadyMark) && c.NetworkSettings != nil {
			key = fmt.Sprint(slices.Sorted(maps.Keys(c.NetworkSettings.Networks)))
		}
		queues[key] = append(queues[key], c.ID)
	}
	return queues
}

// delayBehind reports whether the driver was not ready for a waiter, and if so gives the rest of its queue the same delay.
func (l *waitList) delayBehind(id string, rest []string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	first := l.byID[id]
	if first == nil || !first.next.After(time.Now()) || !strings.Contains(first.reason, notReadyMark) {
		return false
	}

	for _, id := range rest {
		l.byID[id].delay = first.delay
		l.byID[id].next = first.next
	}
	return true
}

// noteResult records the result of an attempt to start a waiter.
func (l *waitList) noteResult(id string, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	w := l.byID[id]
	if err == nil {
		l.log.Info("container started after a failed start", "container", w.name)
		delete(l.byID, id)
		return
	}

	// A wait can last for days, so the same error is logged only once.
	if w.tried.IsZero() || !strings.Contains(err.Error(), w.reason) {
		l.log.Warn("container not started", "container", w.name, "err", err)
	}
	w.reason = err.Error()
	w.dependent = false
	w.tried = time.Now()
	w.next = w.tried.Add(w.delay.Next())

	if driverError.MatchString(w.reason) && !waitError.MatchString(w.reason) {
		w.refusals++
	} else {
		w.refusals = 0
	}
}

// problems returns a problem for each waiter.
func (l *waitList) problems() (list []problem.Problem) {
	l.mu.Lock()
	defer l.mu.Unlock()

	for _, w := range l.byID {
		switch {
		case w.unsafe:
			list = append(list, problems.ContainerNotStarted.New(w.name,
				"container %s is not started, because Docker may have removed one of its networks after this error: %s", w.name, w.reason))
		case w.isAbandoned():
			list = append(list, problems.ContainerNotStarted.New(w.name, "container %s cannot be started: %s", w.name, w.reason))
		case w.needs != "":
			list = append(list, problems.ContainerWaiting.New(w.name, "container %s is waiting for container %s to start", w.name, w.needs))
		default:
			list = append(list, problems.ContainerWaiting.New(w.name, "container %s is waiting to start: %s", w.name, w.reason))
		}
	}

	slices.SortFunc(list, func(a, b problem.Problem) int { return strings.Compare(a.Subject, b.Subject) })
	return list
}
