package docker

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/moby/moby/api/types/events"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
)

type statusFunc func(container, service string, health api.Health)

func (statusFunc) Share(context.Context, string, api.Sharer) (bool, error) { return false, nil }
func (statusFunc) Sharers() []string                                       { return nil }

func (f statusFunc) SetStatus(_ context.Context, container, service string, health api.Health) error {
	f(container, service, health)
	return nil
}

// TestHealth follows a backend through its life. Docker stops its containers when it shuts down, so a
// request after a signal or an exit would make systemd start Docker again.
func TestHealth(t *testing.T) {
	const (
		starting = `"Health":{"Status":"starting"}`
		healthy  = `"Health":{"Status":"healthy"}`
		failing  = `"Health":{"Status":"unhealthy","FailingStreak":3}`
		// Docker's status after a pause, with a successful check in this run and in an earlier run.
		resumed      = `"Health":{"Status":"unhealthy","FailingStreak":1,"Log":[{"Start":"2020-01-03T00:00:00Z"},{"ExitCode":1}]}`
		resumedEarly = `"Health":{"Status":"unhealthy","Log":[{"Start":"2020-01-01T00:00:00Z"}]}`
		noEvent      = events.Action("") // the stop timeout passes
	)
	t.Setenv("PATH", t.TempDir()) // without systemctl
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex // timers read the state too
		var state string  // in Docker's response; empty if no request is allowed
		w, _ := newWatcher(t, func(r *http.Request) (string, error) {
			if !strings.HasSuffix(r.URL.Path, "/json") {
				return "", nil
			}
			mu.Lock()
			defer mu.Unlock()
			if state == "" {
				t.Error("unexpected request", r.URL)
			}
			return fmt.Sprintf(`{"Id":"c1","State":{"Running":true,"StartedAt":"2020-01-02T00:00:00Z",%s},"NetworkSettings":{},
				"Config":{"StopSignal":"sigrtmin+3","StopTimeout":20,"Labels":{"overweave.service":" web "}}}`, state), nil
		})
		var got api.Health
		w.Services = statusFunc(func(container, service string, health api.Health) {
			mu.Lock()
			defer mu.Unlock()
			if got = health; container != "c1" || state != "" && service != "web" {
				t.Errorf("container %q, service %q", container, service)
			}
		})
		var work sync.WaitGroup
		for i, step := range []struct {
			action        events.Action
			signal, state string
			want          api.Health
		}{
			{events.ActionStart, "", starting, api.NotReady},
			{events.ActionUnPause, "", resumedEarly, api.NotReady},
			{events.ActionHealthStatusHealthy, "", healthy, ""},
			{events.ActionKill, "1", "", ""},
			{events.ActionPause, "", `"Paused":true,` + resumed, api.NotReady},
			{events.ActionUnPause, "", resumed, ""},
			{noEvent, "", failing, api.Unhealthy},
			{events.ActionHealthStatusHealthy, "", healthy, ""},
			{events.ActionKill, "3", "", api.NotReady},
			{noEvent, "", healthy, ""}, // a Java program has printed its threads
			{events.ActionKill, "37", "", api.NotReady},
			{events.ActionRename, "", healthy, api.NotReady},
			{noEvent, "", healthy, api.NotReady}, // it does not listen any more
			{events.ActionDie, "", "", api.Exited},
			{events.ActionStart, "", `"Paused":false`, ""},
			{events.ActionHealthStatusUnhealthy, "", failing, api.Unhealthy},
			{events.ActionKill, "37", "", api.Unhealthy},
			{events.ActionDie, "", "", api.Exited},
		} {
			mu.Lock()
			state = step.state
			mu.Unlock()
			if step.action == noEvent {
				time.Sleep(30 * time.Second)
			}
			actor := events.Actor{ID: "c1", Attributes: map[string]string{"signal": step.signal}}
			w.handle(t.Context(), &work, events.Message{Type: events.ContainerEventType, Action: step.action, Actor: actor})
			synctest.Wait()
			require.Equal(t, step.want, got, "step %d: %s", i, step.action)
		}
		work.Wait()
		require.Empty(t, w.statuses)
	})
}

func TestListens(t *testing.T) {
	for addr, want := range map[string]bool{
		"0B00007F": true, "7F00000B": true, "00000000000000000000000001000000": true,
		"00000000": false, "0100200A": false, "00000000000000000000000000000000": false,
	} {
		require.Equal(t, want, loopback.MatchString(addr), addr)
	}
	l, err := net.Listen("tcp", ":0")
	require.NoError(t, err)
	defer l.Close()
	require.True(t, listens(os.Getpid()))
}

func FuzzParseSignal(f *testing.F) {
	for text, want := range map[string]syscall.Signal{"15": 15, "quit": 3, "SIGRTMIN": 34, "RTMAX-2": 62, "SIGIOT": 6, "": 0, "RTMIN+x": 0} {
		require.Equal(f, want, parseSignal(text), text)
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		signal := parseSignal(text)
		require.Equal(t, signal, parseSignal(fmt.Sprint(int(signal))), "Docker's events have the number")
	})
}
