package docker

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/events"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/dns"
)

// describer is a Networks whose Describe method calls a function.
type describer struct {
	endpoints
	describe func(Endpoint) error
}

func (d describer) Describe(_ context.Context, e Endpoint) error { return d.describe(e) }

// handleEvents sends events for one container, a second apart, and waits for at most 100 s until the
// watcher is idle. name returns the container's name in Docker's nth response.
func handleEvents(t *testing.T, name func(n int) string, describe func(Endpoint) error, actions ...events.Action) {
	var inspected atomic.Int32
	w, _ := newWatcher(t, func(r *http.Request) (string, error) {
		if !strings.HasSuffix(r.URL.Path, "/json") {
			return "", nil
		}
		return fmt.Sprintf(`{"Id":"c1","Name":%q,"State":{"Running":true},
			"NetworkSettings":{"Networks":{"weave":{"EndpointID":"e1","IPAddress":"10.32.0.1"}}}}`, name(int(inspected.Add(1)))), nil
	})
	w.Domain, w.Networks = "weave.local", describer{describe: describe}
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Second)
	defer cancel()
	var work sync.WaitGroup
	for _, action := range actions {
		w.handle(ctx, &work, events.Message{Type: events.ContainerEventType, Action: action, Actor: events.Actor{ID: "c1"}})
		time.Sleep(time.Second)
	}
	work.Wait()
	require.Empty(t, w.followers)
}

func TestFollowRetries(t *testing.T) {
	full := errors.New("no space left on device")
	for _, tt := range []struct {
		name     string
		err      error
		failures int32
		want     int32 // attempts; each of the three events causes one
	}{
		{name: "temporary error", err: full, failures: 4, want: 5},
		{name: "lasting error", err: full, failures: 1000, want: 3 + int32(98*time.Second/maxRetry)},
		{name: "invalid name", err: dns.ErrInvalidName, failures: 1000, want: 3},
	} {
		synctest.Test(t, func(t *testing.T) {
			var attempts atomic.Int32
			handleEvents(t, func(int) string { return "web" }, func(Endpoint) error {
				if attempts.Add(1) <= tt.failures {
					return tt.err
				}
				return nil
			}, events.ActionStart, events.ActionRename, events.ActionStart)
			require.Equal(t, tt.want, attempts.Load(), tt.name)
		})
	}
}

// TestFollowKeepsOrder renames a container while the response with its old name is delayed.
func TestFollowKeepsOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var registered []string
		handleEvents(t, func(n int) string {
			if n > 1 {
				return "new"
			}
			time.Sleep(time.Minute)
			return "old"
		}, func(e Endpoint) error { registered = e.Names; return nil }, events.ActionStart, events.ActionRename)
		require.Equal(t, []string{"new.weave.local"}, registered)
	})
}

// policyRecorder is a Networks that records the restart policy of a stopped container.
type policyRecorder struct {
	endpoints
	policy container.RestartPolicyMode
}

func (r *policyRecorder) StoppedContainerChanged(c container.InspectResponse) {
	r.policy = c.HostConfig.RestartPolicy.Name
}

func TestUpdateOfStoppedContainer(t *testing.T) {
	w, _ := newWatcher(t, func(*http.Request) (string, error) {
		return `{"Id":"c1","State":{"Running":false},"HostConfig":{"RestartPolicy":{"Name":"always"}}}`, nil
	})
	recorder := new(policyRecorder)
	w.Networks = recorder
	var work sync.WaitGroup
	w.handle(t.Context(), &work, events.Message{Type: events.ContainerEventType, Action: events.ActionUpdate, Actor: events.Actor{ID: "c1"}})
	work.Wait()
	require.Equal(t, container.RestartPolicyAlways, recorder.policy)
}

func TestInvalidNameLeavesOtherEndpoints(t *testing.T) {
	w, _ := newWatcher(t, func(*http.Request) (string, error) {
		return `{"Id":"c1","State":{"Running":true},"NetworkSettings":{"Networks":{
			"a":{"EndpointID":"e1","IPAddress":"10.32.0.1"},"b":{"EndpointID":"e2","IPAddress":"10.40.0.1"}}}}`, nil
	})
	var described []string
	w.Networks = describer{describe: func(e Endpoint) error { described = append(described, e.ID); return dns.ErrInvalidName }}
	require.ErrorIs(t, w.started(t.Context(), "c1", true), dns.ErrInvalidName)
	require.ElementsMatch(t, []string{"e1", "e2"}, described)
}
