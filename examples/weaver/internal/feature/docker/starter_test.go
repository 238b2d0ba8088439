package docker

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/moby/moby/api/types/container"
	dockerclient "github.com/moby/moby/client"
	"github.com/stretchr/testify/require"
)

// These errors were recorded from Docker 20.10 and Docker 29.
const (
	ipamAbsent   = "IpamDriver.RequestAddress: weaver does not serve Docker networks on this host; start `weaver launch --plugin`: Post"
	relayKilled  = `Post "http://plugin.moby.localhost/IpamDriver.RequestAddress": dial unix /run/docker/plugins/weavemesh.sock: connect: connection refused`
	noPlugin     = `failed to set up container networking: plugin "weavemesh" not found`
	ownerExited  = "cannot join network namespace of a non running container: container app is exited"
	ownerRetries = "Container 12f8827d72cf is restarting, wait until the container is running"
)

// fakeEngine serves the requests of a starter without a socket.
type fakeEngine struct {
	mu         sync.Mutex
	containers []*container.InspectResponse
	refusals   map[string][]string // by name: the errors of the next starts
	attempts   []string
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
	if refusals := e.refusals[name]; len(refusals) > 0 {
		c.State.Error, e.refusals[name] = refusals[0], refusals[1:]
		return refusals[0]
	}
	c.State = &container.State{Status: container.StateRunning, Running: true}
	return ""
}

// attemptsAfter runs a starter for an hour after one wake-up, and returns the names of the containers that it has tried to start.
func (e *fakeEngine) attemptsAfter(t *testing.T) []string {
	api, err := dockerclient.New(dockerclient.WithAPIVersion("1.44"), dockerclient.WithHTTPClient(&http.Client{Transport: e}))
	require.NoError(t, err)
	wake := make(chan struct{}, 1)
	wake <- struct{}{}
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	require.NoError(t, newStarter(func() *dockerclient.Client { return api }, wake, slog.New(slog.DiscardHandler)).run(ctx))
	return e.attempts
}

func TestStarterSelects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := new(fakeEngine)
		e.add("always", container.RestartPolicyAlways, ipamAbsent)
		e.add("unless-stopped", container.RestartPolicyUnlessStopped, relayKilled)
		e.add("on-failure", container.RestartPolicyOnFailure, noPlugin)
		e.add("postponed", container.RestartPolicyAlways, "NetworkDriver.CreateEndpoint: "+postponedMark)
		e.add("no-policy", container.RestartPolicyDisabled, ipamAbsent)
		e.add("stopped", container.RestartPolicyAlways, "")
		e.add("broken", container.RestartPolicyAlways, "NetworkDriver.Join: label overweave.allow-to: invalid rule")
		e.add("other-plugin", container.RestartPolicyAlways, `plugin "other" not found`)
		e.add("lost-network", container.RestartPolicyAlways, "NetworkDriver.Join: weaver does not serve Docker networks on this host")
		require.ElementsMatch(t, []string{"always", "unless-stopped", "on-failure", "postponed"}, e.attemptsAfter(t))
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
	const waiting = "IpamDriver.RequestAddress: waiting for other hosts"
	for name, c := range map[string]struct {
		refusals []string
		attempts int
	}{
		"driver not ready": {[]string{waiting, waiting}, 3},
		"driver refuses":   {slices.Repeat([]string{waiting}, 100), maxRounds},
		"rules refused":    {[]string{"NetworkDriver.Join: the network side would bypass the rules"}, 1},
		"other failure":    {[]string{waiting, "port is already allocated"}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e := &fakeEngine{refusals: map[string][]string{"app": c.refusals}}
				e.add("app", container.RestartPolicyAlways, ipamAbsent)
				require.Len(t, e.attemptsAfter(t), c.attempts)
			})
		})
	}
}
