package docker

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/events"
	dockernetwork "github.com/moby/moby/api/types/network"
	dockerclient "github.com/moby/moby/client"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/daemontest"
	"github.com/overweave/overweave/ipam"
)

// The wording of these errors was recorded from Docker 20.10 and Docker 29.
const (
	ipamAbsent   = "IpamDriver.RequestAddress: weaver does not serve Docker networks on this host; start `weaver launch --plugin`: Post"
	relayKilled  = `Post "http://plugin.moby.localhost/IpamDriver.RequestAddress": dial unix /run/docker/plugins/weavemesh.sock: connect: connection refused`
	noPlugin     = `failed to set up container networking: plugin "weavemesh" not found`
	paused       = "IpamDriver.RequestAddress: " + notReadyMark + ": address allocation is paused"
	ownerExited  = "cannot join network namespace of a non running container: container app is exited"
	ownerRetries = "Container 12f8827d72cf is restarting, wait until the container is running"
)

// fakeEngine serves the requests of a starter without a socket.
type fakeEngine struct {
	mu         sync.Mutex
	containers []*container.InspectResponse
	refusals   map[string][]string // by name: the errors of the next starts
	attempts   []string
	requests   int
	wait       string // if not empty, the error with which all starts fail after 30 seconds

	setup time.Duration // how long a start can be canceled before it reaches the driver

	api       *dockerclient.Client
	down      bool // the watcher is not connected
	obstacles []obstacle
	records   memoryRecords
}

func (e *fakeEngine) API() *dockerclient.Client { return e.api }

func (e *fakeEngine) Connected() time.Time {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.down {
		return time.Time{}
	}
	return time.Now()
}

// change calls f with the engine's lock, and then lets some time pass.
func (e *fakeEngine) change(then time.Duration, f func()) {
	e.mu.Lock()
	f()
	e.mu.Unlock()
	time.Sleep(then)
	synctest.Wait()
}

// takeAttempts returns the names of the containers that the starter has tried to start since the last call.
func (e *fakeEngine) takeAttempts() (names []string) {
	e.change(0, func() { names, e.attempts = e.attempts, nil })
	return names
}

// memoryRecords implements core.Records.
type memoryRecords map[string][]byte

func (m memoryRecords) Load(key string, v any) (bool, error) {
	if m[key] == nil {
		return false, nil
	}
	return true, json.Unmarshal(m[key], v)
}

func (m memoryRecords) Save(key string, v any) (err error) {
	m[key], err = json.Marshal(v)
	return err
}

func (e *fakeEngine) add(name string, policy container.RestartPolicyMode, failure string) *container.InspectResponse {
	c := &container.InspectResponse{
		ID: "id-" + name, Name: "/" + name, State: &container.State{Status: container.StateExited, Error: failure},
		HostConfig: &container.HostConfig{RestartPolicy: container.RestartPolicy{Name: policy}},
	}
	e.containers = append(e.containers, c)
	return c
}

func (e *fakeEngine) RoundTrip(r *http.Request) (*http.Response, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.requests++
	w := httptest.NewRecorder()
	w.Header().Set("Content-Type", "application/json")
	var out any
	switch i := slices.IndexFunc(e.containers, func(c *container.InspectResponse) bool { return strings.Contains(r.URL.Path, "/"+c.ID+"/") }); {
	case i < 0:
		var list []container.Summary
		for _, c := range e.containers {
			list = append(list, container.Summary{ID: c.ID, State: c.State.Status})
		}
		out = list
	case r.Method == http.MethodGet:
		out = e.containers[i]
	default:
		e.mu.Unlock()
		time.Sleep(e.setup)
		e.mu.Lock()

		if err := r.Context().Err(); err != nil {
			e.containers[i].State.Error = err.Error()
			return nil, err
		}
		if failure := e.start(e.containers[i]); failure != "" {
			w.WriteHeader(http.StatusInternalServerError)
			out = map[string]string{"message": failure}
		}
	}
	err := json.NewEncoder(w).Encode(out)
	return w.Result(), err
}

func (e *fakeEngine) start(c *container.InspectResponse) (failure string) {
	name := c.Name[1:]
	e.attempts = append(e.attempts, name)
	if e.wait != "" {
		e.mu.Unlock()
		time.Sleep(30 * time.Second)
		e.mu.Lock()
	}
	if e.wait != "" {
		c.State.Error = e.wait
		return e.wait
	}
	if refusals := e.refusals[name]; len(refusals) > 0 {
		c.State.Error, e.refusals[name] = refusals[0], refusals[1:]
		return refusals[0]
	}
	c.State = &container.State{Status: container.StateRunning, Running: true}
	return ""
}

// launch runs a starter as a daemon does that has just connected to Docker. It returns after the first round has begun.
func (e *fakeEngine) launch(t *testing.T) (s *starter, stop func()) {
	var err error
	e.api, err = dockerclient.New(dockerclient.WithHost("tcp://docker.invalid"), dockerclient.WithAPIVersion("1.44"),
		dockerclient.WithHTTPClient(&http.Client{Transport: e}))
	require.NoError(t, err)
	if e.records == nil {
		e.records = memoryRecords{}
	}

	obstacles := func() []obstacle {
		e.mu.Lock()
		defer e.mu.Unlock()
		return e.obstacles
	}
	wake := make(chan struct{}, 1)
	wake <- struct{}{}
	log := slog.New(slog.DiscardHandler)
	s = newStarter(e, obstacles, loadStops(e.records, log), wake, log)

	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = s.run(ctx) })
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)

	time.Sleep(2 * starterPause)
	return s, stop
}

// attemptsAfter runs a starter for an hour, and returns the names of the containers that it has tried to start.
func (e *fakeEngine) attemptsAfter(t *testing.T) []string {
	e.launch(t)
	time.Sleep(time.Hour)
	return e.takeAttempts()
}

// listed returns the starter's problems as "code subject".
func listed(s *starter) (list []string) {
	for _, p := range s.waiting.problems() {
		list = append(list, string(p.Code)+" "+p.Subject)
	}
	return list
}

func TestStopDoesNotCancelAStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := &fakeEngine{setup: 1200 * time.Millisecond, refusals: map[string][]string{"app": {ipamAbsent}}}
		app := e.add("app", container.RestartPolicyAlways, paused)

		_, stop := e.launch(t) // the start has 200 ms to go
		stop()
		require.Regexp(t, waitError, app.State.Error, "the next daemon must find the container waiting")
	})
}

func TestStarterSelects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := new(fakeEngine)
		e.add("always", container.RestartPolicyAlways, ipamAbsent)
		e.add("unless-stopped", container.RestartPolicyUnlessStopped, relayKilled)
		e.add("on-failure", container.RestartPolicyOnFailure, noPlugin)
		e.add("postponed", container.RestartPolicyAlways, "NetworkDriver.CreateEndpoint: "+postponedMark)
		e.add("paused", container.RestartPolicyAlways, paused)
		e.add("address-in-use", container.RestartPolicyAlways, "IpamDriver.RequestAddress: address conflict")
		e.add("no-policy", container.RestartPolicyDisabled, ipamAbsent)
		e.add("stopped", container.RestartPolicyAlways, "")
		e.add("broken", container.RestartPolicyAlways, "NetworkDriver.Join: label overweave.allow-to: invalid rule")
		e.add("other-plugin", container.RestartPolicyAlways, `plugin "other" not found`)
		e.add("lost-network", container.RestartPolicyAlways, "NetworkDriver.Join: weaver does not serve Docker networks on this host")

		s, _ := e.launch(t)
		time.Sleep(time.Hour)
		require.ElementsMatch(t, []string{"always", "unless-stopped", "on-failure", "postponed", "paused"}, e.takeAttempts())
		require.Equal(t, []string{"container-not-started lost-network"}, listed(s))
	})
}

func TestStarterOrdersDependents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := new(fakeEngine)
		e.add("linked", container.RestartPolicyAlways, "Cannot link to a non running container: /debugger").HostConfig.Links = []string{"/debugger:/linked/d"}
		e.add("debugger", container.RestartPolicyAlways, ownerRetries).HostConfig.PidMode = "container:id-sidecar"
		e.add("sidecar", container.RestartPolicyAlways, ownerExited).HostConfig.NetworkMode = "container:app"
		e.add("stopped", container.RestartPolicyAlways, "").HostConfig.NetworkMode = "container:app"
		e.add("broken", container.RestartPolicyAlways, "executable file not found").HostConfig.NetworkMode = "container:app"
		e.add("unrelated", container.RestartPolicyAlways, ownerExited).HostConfig.NetworkMode = "container:stopped"
		e.add("app", container.RestartPolicyAlways, ipamAbsent)
		require.Equal(t, []string{"app", "sidecar", "debugger", "linked"}, e.attemptsAfter(t))
	})
}

func TestStarterRetries(t *testing.T) {
	const refusal = "IpamDriver.RequestAddress: address conflict"
	abandoned := []string{"container-not-started app"}
	for name, c := range map[string]struct {
		refusals []string
		attempts int
		problems []string
	}{
		"long wait":      {slices.Repeat([]string{paused}, 20), 21, nil},
		"brief refusal":  {[]string{refusal, refusal}, 3, nil},
		"driver refuses": {slices.Repeat([]string{refusal}, 100), maxRefusals, abandoned},
		"rules refused":  {[]string{"NetworkDriver.Join: the network side would bypass the rules"}, 1, abandoned},
		"other failure":  {[]string{refusal, "port is already allocated"}, 2, abandoned},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e := &fakeEngine{refusals: map[string][]string{"app": c.refusals}}
				e.add("app", container.RestartPolicyAlways, ipamAbsent)

				s, _ := e.launch(t)
				time.Sleep(time.Hour)
				require.Len(t, e.takeAttempts(), c.attempts)
				require.Equal(t, c.problems, listed(s))
			})
		})
	}
}

// TestStarterOutlastsWait lets a start fail while the daemon is running. The wait lasts for hours, and the daemon restarts.
func TestStarterOutlastsWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := &fakeEngine{wait: paused, obstacles: []obstacle{{paused: true}}}
		s, stop := e.launch(t)

		err := s.noteDriverError(fmt.Errorf("%w: %w", ipam.ErrNotGiving, context.DeadlineExceeded))
		e.change(2*time.Second, func() {
			e.add("app", container.RestartPolicyAlways, "IpamDriver.RequestAddress: "+err.Error())
			e.add("sidecar", container.RestartPolicyAlways, ownerExited).HostConfig.NetworkMode = "container:app"
		})
		waiting := []string{"container-waiting app", "container-waiting sidecar"}
		require.Equal(t, waiting, listed(s))

		time.Sleep(time.Hour)
		require.Less(t, len(e.takeAttempts()), 30, "each attempt locks the container")

		stop()
		s, _ = e.launch(t)
		time.Sleep(time.Hour)
		require.Equal(t, waiting, listed(s))

		// The pause ends just after an attempt has failed, so the next timer is two minutes away.
		for e.takeAttempts(); len(e.takeAttempts()) == 0; {
			time.Sleep(time.Second)
		}
		time.Sleep(35 * time.Second)
		e.change(5*time.Second, func() {
			e.wait = ""
			e.obstacles = nil
		})
		require.Equal(t, []string{"app", "sidecar"}, e.takeAttempts())
		require.Empty(t, listed(s))

		e.change(time.Minute, func() {})
		e.change(time.Hour, func() { e.requests = 0 })
		require.Zero(t, e.requests, "an idle starter does not poll")
	})
}

// TestStarterTakesTurns has three containers in a full subnet, of which only the last can get an address.
func TestStarterTakesTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		always := slices.Repeat([]string{paused}, 1000)
		e := &fakeEngine{refusals: map[string][]string{"one": always, "two": always}}
		for _, name := range []string{"one", "two", "three", "elsewhere"} {
			e.add(name, container.RestartPolicyAlways, paused).NetworkSettings = &container.NetworkSettings{
				Networks: map[string]*dockernetwork.EndpointSettings{"shop": nil},
			}
		}
		e.containers[3].NetworkSettings.Networks = map[string]*dockernetwork.EndpointSettings{"blog": nil}

		s, _ := e.launch(t)
		require.ElementsMatch(t, []string{"one", "elsewhere"}, e.takeAttempts())
		time.Sleep(30 * time.Second)
		require.Equal(t, []string{"two", "three", "one"}, e.takeAttempts())
		require.Equal(t, []string{"container-waiting one", "container-waiting two"}, listed(s))
	})
}

func TestStarterMarksOnlyWaits(t *testing.T) {
	s := newStarter(nil, nil, nil, nil, nil)
	for _, err := range []error{context.DeadlineExceeded, ipam.ErrBusy, ipam.ErrStore} {
		require.Regexp(t, waitError, s.noteDriverError(fmt.Errorf("ipam: %w", err)).Error())
	}
	for _, err := range []error{ipam.ErrConflict, ipam.ErrReleased, ipam.ErrOutOfRange} {
		require.NotRegexp(t, waitError, s.noteDriverError(err).Error())
	}
}

// TestStarterFollowsUser changes containers during their wait.
func TestStarterFollowsUser(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := &fakeEngine{refusals: map[string][]string{}}
		add := func(name string) *container.InspectResponse {
			e.refusals[name] = slices.Repeat([]string{paused}, 1000)
			return e.add(name, container.RestartPolicyAlways, paused)
		}
		updated, started, removed := add("updated"), add("started"), add("removed")
		e.add("sidecar", container.RestartPolicyAlways, ownerExited).HostConfig.NetworkMode = "container:started"
		late := e.add("late", container.RestartPolicyDisabled, paused)
		s, _ := e.launch(t)
		time.Sleep(10 * time.Minute)
		require.Len(t, listed(s), 4)

		e.change(0, func() {
			e.attempts = nil
			updated.HostConfig.RestartPolicy.Name = container.RestartPolicyDisabled
			started.State = &container.State{Status: container.StateRunning, Running: true}
			e.containers = slices.DeleteFunc(e.containers, func(c *container.InspectResponse) bool { return c == removed })
		})
		s.noteEvent(removed.ID, events.ActionDestroy)
		time.Sleep(3 * time.Second)
		require.Empty(t, listed(s))

		e.change(0, func() { late.HostConfig.RestartPolicy.Name = container.RestartPolicyAlways })
		s.noteEvent(late.ID, events.ActionUpdate)
		time.Sleep(time.Hour)
		require.Equal(t, []string{"sidecar", "late"}, e.takeAttempts())
	})
}

func TestStarterHonoursStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := new(fakeEngine)
		s, stop := e.launch(t)
		fail := func(name string, before ...events.Action) (c *container.InspectResponse) {
			e.change(0, func() { c = e.add(name, container.RestartPolicyUnlessStopped, paused) })
			for _, action := range before {
				s.noteEvent(c.ID, action)
			}
			_ = s.noteDriverError(context.DeadlineExceeded)
			return c
		}

		fail("shutdown", events.ActionDie, events.ActionStop)
		s.stops.beginSession()
		fail("restarted", events.ActionKill, events.ActionDie, events.ActionStop)
		stopped := fail("stopped", events.ActionDie, events.ActionStop)

		// This container has survived a signal, and has crashed later. Its restart has waited for the driver.
		s.noteEvent("id-reloaded", events.ActionKill)
		s.noteEvent("id-reloaded", events.ActionDie)
		time.Sleep(30 * time.Second)
		fail("reloaded", events.ActionStop)

		time.Sleep(time.Hour)
		require.ElementsMatch(t, []string{"shutdown", "restarted"}, e.takeAttempts())
		require.Empty(t, listed(s))

		stop()
		_, stop = e.launch(t)
		require.Empty(t, e.takeAttempts(), "the stop outlasts the daemon")

		stop()
		stopped.State.StartedAt = "2030-01-01T00:00:00Z"
		require.Equal(t, []string{"stopped"}, e.attemptsAfter(t), "the container has run since its stop")
	})
}

// The listing has passed a container before its restart fails and its stop arrives.
func TestStopDuringAListingIsKept(t *testing.T) {
	s := loadStops(memoryRecords{}, slog.New(slog.DiscardHandler))
	app := new(fakeEngine).add("app", container.RestartPolicyAlways, paused)

	_, err := s.filter(func() ([]container.InspectResponse, error) {
		s.noteEvent(app.ID, events.ActionStop)
		return nil, nil
	})
	require.NoError(t, err)

	rest, err := s.filter(func() ([]container.InspectResponse, error) { return []container.InspectResponse{*app}, nil })
	require.NoError(t, err)
	require.Empty(t, rest)
}

// A request to the socket of a stopped Docker would make systemd start it.
func TestStarterLeavesStoppedDockerAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := &fakeEngine{refusals: map[string][]string{"app": {paused}}}
		e.add("app", container.RestartPolicyAlways, paused)
		s, _ := e.launch(t)

		e.change(time.Second, func() { e.down = true })
		e.change(time.Hour, func() { e.requests = 0 })
		e.change(5*time.Second, func() {
			require.Zero(t, e.requests)
			e.down = false
		})
		require.Empty(t, listed(s))
	})
}

func TestObstaclesOfAllocator(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newServices(t, daemontest.NewHost(t), core.Config{}).IPAM()
		subnet := netip.MustParsePrefix("10.32.5.0/30")
		for _, owner := range []string{"one", "two"} {
			_, err := a.Allocate(t.Context(), owner, subnet)
			require.NoError(t, err)
		}
		require.Empty(t, obstaclesOf(a))

		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		_, err := a.Allocate(ctx, "three", subnet)
		require.True(t, isTemporary(err), err)
		require.Equal(t, []obstacle{{full: subnet}}, obstaclesOf(a))

		require.NoError(t, a.FreeAll(t.Context(), "one"))
		require.Empty(t, obstaclesOf(a))

		require.NoError(t, a.Release(t.Context()))
		require.Equal(t, []obstacle{{paused: true}}, obstaclesOf(a))
	})
}
