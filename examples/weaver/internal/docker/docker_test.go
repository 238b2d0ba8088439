package docker

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	dockercontainer "github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/client"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
	"github.com/overweave/overweave/internal/kernel/namespace"
)

// engine answers the requests of a [client.Client].
type engine func(*http.Request) (body string, err error)

func (e engine) RoundTrip(r *http.Request) (*http.Response, error) {
	body, err := e(r)
	if err != nil {
		return nil, err
	}
	return &http.Response{StatusCode: http.StatusOK, Header: http.Header{"Api-Version": {"1.44"}}, Body: io.NopCloser(strings.NewReader(body)), Request: r}, nil
}

// endpoints are the containers that a [Watcher] has connected. It implements [Networks] and [Attachments].
type endpoints map[string]bool

func (e endpoints) Describe(_ context.Context, x Endpoint) error {
	e[x.Container] = true
	return nil
}

func (endpoints) Reconcile(context.Context, []netip.Addr) error                     { return nil }
func (endpoints) SetDockerNetworks([]network.Summary)                               {}
func (endpoints) SetDataRoot(string) error                                          { return nil }
func (endpoints) ContainersListed([]dockercontainer.Summary)                        {}
func (endpoints) ContainerEvent(string, events.Action)                              {}
func (endpoints) ContainerCreated(map[string]string)                                {}
func (endpoints) ContainerRunning(context.Context, dockercontainer.InspectResponse) {}
func (endpoints) StoppedContainerChanged(dockercontainer.InspectResponse)           {}
func (endpoints) ContainerRemoved(string)                                           {}

func (e endpoints) Attach(_ context.Context, r api.AttachRequest) (api.Attachment, error) {
	e[r.ID] = true
	return api.Attachment{}, nil
}

func (e endpoints) Detach(context.Context, api.DetachRequest) error { return nil }

var noServices = statusFunc(func(string, string, api.Health) {})

// newWatcher returns a watcher that does not run.
func newWatcher(t *testing.T, docker engine) (*Watcher, endpoints) {
	dial := func() (*client.Client, error) {
		return client.New(client.WithHTTPClient(&http.Client{Transport: docker}))
	}
	api, err := dial()
	require.NoError(t, err)
	found := endpoints{}
	w := &Watcher{
		Config: Config{Networks: found, Attachments: found, NoHosts: true}, dial: dial, elsewhere: func(dockercontainer.InspectResponse) bool { return false },
		attached: map[string]int{}, attaching: map[string]context.CancelFunc{}, failures: map[string]failure{},
		networkRemoved: make(chan struct{}, 1), followers: map[string]*follower{}, statuses: map[string]status{},
	}
	w.Services = noServices
	w.api.Store(api)
	w.Log = slog.New(slog.DiscardHandler)
	w.ctx, w.end = context.WithCancel(t.Context())
	return w, found
}

// TestSlowDocker checks that a new container is connected although Docker takes long to describe it.
func TestSlowDocker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, connected := newWatcher(t, func(r *http.Request) (string, error) {
			select {
			case <-time.After(time.Minute):
			case <-r.Context().Done():
				return "", r.Context().Err()
			}
			return `{"Id":"c1","State":{"Running":true},"NetworkSettings":{"Networks":{"weave":{"EndpointID":"e1","IPAddress":"10.32.0.1"}}}}`, nil
		})
		require.NoError(t, w.started(t.Context(), "c1", true))
		require.True(t, connected["c1"])
	})
}

// TestQuestionsDuringStart checks that the driver's questions about a starting container add no delay. Docker
// locks the container until the driver has responded, so a request to inspect it would wait for its timeout.
func TestQuestionsDuringStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, _ := newWatcher(t, func(r *http.Request) (string, error) {
			switch path := r.URL.Path; {
			case strings.HasSuffix(path, "/containers/json"):
				return `[{"Id":"c1","Names":["/web"],"Labels":{"overweave.routes":"exit"}}]`, nil
			case strings.Contains(path, "/containers/"):
				<-r.Context().Done()
				return "", r.Context().Err()
			case strings.HasSuffix(path, "/networks"):
				return `[{"Id":"n1","Name":"weave","Driver":"weavemesh"}]`, nil
			}
			return `{"Id":"n1","Containers":{"c1":{"Name":"web","EndpointID":"e1"}}}`, nil
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		began := time.Now()

		c, err := w.ContainerOf(ctx, "n1", "e1")
		require.NoError(t, err)
		require.Equal(t, "c1", c.ID)

		label, _, err := w.RouteLabels(ctx, "e1")
		require.NoError(t, err)
		require.Equal(t, "exit", label)

		require.Zero(t, time.Since(began))
	})
}

// TestQuestionsEndWhileDockerStarts checks that a request without a deadline does not hold up the driver's questions.
// Docker responds to neither before the driver has responded.
func TestQuestionsEndWhileDockerStarts(t *testing.T) {
	asked := make(chan struct{}, 10)
	w, _ := newWatcher(t, func(r *http.Request) (string, error) {
		asked <- struct{}{}
		<-r.Context().Done()
		return "", r.Context().Err()
	})
	w.api.Store(nil) // as after New

	var patient sync.WaitGroup
	t.Cleanup(patient.Wait)
	patient.Go(func() { _, _ = w.ListNetworks(t.Context()) })
	<-asked

	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	require.ErrorIs(t, w.CheckNetwork(ctx, "n1"), context.DeadlineExceeded)
}

// TestNetworksAreListedAgain checks that one failed request does not leave a new network unknown.
func TestNetworksAreListedAgain(t *testing.T) {
	t.Setenv("PATH", t.TempDir()) // no systemctl
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		w, _ := newWatcher(t, func(*http.Request) (string, error) {
			if time.Since(began) < time.Second {
				return "", errors.New("busy")
			}
			return `[{"Name":"shop_default","Driver":"weavemesh"}]`, nil
		})
		var work sync.WaitGroup
		w.networksChanged(t.Context(), &work)
		w.awaitNetworks()
		require.Zero(t, time.Since(began), "containers do not wait for the retry")
		work.Wait()
		require.Len(t, w.networks, 1)
	})
}

// TestStoppedDocker checks that an engine that was stopped is not started again by a connection.
func TestStoppedDocker(t *testing.T) {
	dir, requests := t.TempDir(), 0
	t.Setenv("PATH", dir)
	w, _ := newWatcher(t, func(*http.Request) (string, error) { requests++; return "", errors.New("none") })
	for _, state := range []string{"deactivating", "inactive", "activating"} {
		require.Zero(t, requests, state)
		require.NoError(t, os.WriteFile(filepath.Join(dir, "systemctl"), []byte("#!/bin/sh\necho active; echo "+state+"\n"), 0o700))
		_, err := w.session(t.Context())
		require.Equal(t, state != "activating", errors.Is(err, errStopped))
		if state == "inactive" {
			_, err = Retire(t.Context(), "", plugin.Relay{Socket: dir})
			require.ErrorIs(t, err, ErrNotRetired)
		}
	}
	require.NotZero(t, requests)
}

// vanished are Docker networks without interfaces.
type vanished struct{ endpoints }

func (vanished) Describe(context.Context, Endpoint) error {
	return errors.New("no such network device")
}

// TestShortContainer checks that it is no error if a container ends before its names are registered.
func TestShortContainer(t *testing.T) {
	for _, runs := range []bool{false, true} {
		state := "true"
		w, found := newWatcher(t, func(*http.Request) (string, error) {
			defer func() { state = fmt.Sprint(runs) }()
			return fmt.Sprintf(`{"Id":"c1","State":{"Running":%s},"NetworkSettings":{"Networks":{"weave":{"EndpointID":"e1","IPAddress":"10.32.0.1"}}}}`, state), nil
		})
		w.Networks = vanished{found}
		require.Equal(t, runs, w.started(t.Context(), "c1", true) != nil)
	}
}

// TestFailureIsForgotten checks that the client who starts a container again hears nothing of the first attempt.
func TestFailureIsForgotten(t *testing.T) {
	w, connected := newWatcher(t, func(*http.Request) (string, error) { return `{"Id":"c1","State":{}}`, nil })
	c := dockercontainer.InspectResponse{
		ID: "c1", State: &dockercontainer.State{Pid: 1 << 30}, Config: &dockercontainer.Config{}, HostConfig: &dockercontainer.HostConfig{},
	}
	old := errors.New("address in use")
	require.ErrorIs(t, w.kill(c, old), old)
	require.ErrorIs(t, w.Await(t.Context(), "c1"), old)
	c.State.Pid++
	require.NoError(t, w.attach(t.Context(), c, true))
	require.True(t, connected["c1"])
	require.NoError(t, w.Await(t.Context(), "c1"), "it has ended already")
}

// TestFailureBeforeTheStartEvent covers a container that Docker reports as connected before it reports it as started. If attaching fails
// then, the observer may stop the container before the proxy asks about it.
func TestFailureBeforeTheStartEvent(t *testing.T) {
	state := `{"Running":true,"Pid":1073741824}`
	w, found := newWatcher(t, func(*http.Request) (string, error) {
		return `{"Id":"c1","State":` + state + `,"Config":{"Entrypoint":["/w/w"]},"HostConfig":{},"NetworkSettings":{},
			"Mounts":[{"Source":"/var/lib/weaver/w","Destination":"/w"}]}`, nil
	})
	w.Attachments = refused{found}
	require.ErrorContains(t, w.started(t.Context(), "c1", false), "out of bounds")
	state = `{"ExitCode":137}`
	require.ErrorContains(t, w.Await(t.Context(), "c1"), "out of bounds")
}

// refused are attachments that all fail.
type refused struct{ endpoints }

func (refused) Attach(context.Context, api.AttachRequest) (api.Attachment, error) {
	return api.Attachment{}, errors.New("out of bounds")
}

// ended are attachments of containers that have just ended.
type ended struct{ endpoints }

func (ended) Attach(_ context.Context, r api.AttachRequest) (api.Attachment, error) {
	return api.Attachment{}, fmt.Errorf("%q: %w", r.NetNS, namespace.ErrNotFound)
}

// TestContainerWithoutProcess checks the result of starting a container whose process this host does
// not have. Docker notices an exit a little later than the watcher.
func TestContainerWithoutProcess(t *testing.T) {
	failed := errors.New("out of bounds")
	for _, tt := range []struct {
		name     string
		later    string // Docker's state from the third request on
		killedBy error  // why the handler of the start event killed the process
		want     error
	}{
		{name: "short program", later: `{"ExitCode":0}`},
		{name: "failing program", later: `{"ExitCode":1}`},
		{name: "removed", later: `null`},
		{name: "killed by the user", later: `{"ExitCode":137}`, want: errEnded},
		{name: "killed by the watcher", later: `null`, killedBy: failed, want: failed},
		{name: "on another host", later: `{"Running":true,"Pid":1073741824}`, want: errElsewhere},
	} {
		synctest.Test(t, func(t *testing.T) {
			var w *Watcher
			asked, state := 0, `{"Running":true,"Pid":1073741824}`
			w, found := newWatcher(t, func(*http.Request) (string, error) {
				asked++
				if asked == 3 {
					state = tt.later
					if tt.killedBy != nil {
						w.failures["c1"] = failure{pid: 1 << 30, err: tt.killedBy}
					}
				}
				return `{"Id":"c1","State":` + state + `,"Config":{"Entrypoint":["/w/w"]},"HostConfig":{},"NetworkSettings":{},
					"Mounts":[{"Source":"/var/lib/weaver/w","Destination":"/w"}]}`, nil
			})
			w.Attachments = ended{found}
			require.ErrorIs(t, w.Await(t.Context(), "c1"), tt.want, tt.name)
		})
	}
}

// TestExecKillsNothing runs a further process in a container that cannot be attached, as after a change of the address range, and connects it
// to another network. Only a container that was just started is killed, and only on this host.
func TestExecKillsNothing(t *testing.T) {
	container := exec.Command("sleep", "1000")
	require.NoError(t, container.Start())
	defer container.Process.Kill()
	w, found := newWatcher(t, func(*http.Request) (string, error) {
		return fmt.Sprintf(`{"Id":"c1","State":{"Running":true,"Pid":%d},"Config":{"Entrypoint":["/w/w"]},"HostConfig":{},"NetworkSettings":{},
			"Mounts":[{"Source":"/var/lib/weaver/w","Destination":"/w"}]}`, container.Process.Pid), nil
	})
	w.Attachments = refused{found}
	w.elsewhere = elsewhere // the process is in the network of this host
	require.ErrorContains(t, w.Await(t.Context(), "c1"), "it is on another host")
	w.elsewhere = func(dockercontainer.InspectResponse) bool { return false }
	require.ErrorContains(t, w.AwaitExec(t.Context(), "c1"), "out of bounds")
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute) // ends the retries
		defer cancel()
		var work sync.WaitGroup
		w.handle(ctx, &work, events.Message{
			Type: events.NetworkEventType, Action: events.ActionConnect, Actor: events.Actor{Attributes: map[string]string{"container": "c1"}},
		})
		work.Wait()
	})
	require.False(t, w.failures["c1"].killed)
	require.ErrorContains(t, w.Await(t.Context(), "c1"), "out of bounds")
	require.ErrorContains(t, container.Wait(), "killed")
}

func TestEngineUpgrade(t *testing.T) {
	var version atomic.Value
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		only := version.Load().(string)
		w.Header().Set("Api-Version", only)
		if r.URL.Path != "/_ping" && !strings.HasPrefix(r.URL.Path, "/v"+only+"/") {
			w.WriteHeader(http.StatusBadRequest)
		}
		_, _ = io.WriteString(w, "[]")
	}))
	defer server.Close()
	w, _ := newWatcher(t, nil)
	w.dial = func() (*client.Client, error) {
		return client.New(client.WithHost("tcp://" + server.Listener.Addr().String()))
	}
	api, err := w.dial()
	require.NoError(t, err)
	w.api.Store(api)
	for _, v := range []string{"1.41", "1.52", "1.43"} {
		version.Store(v)
		require.NoError(t, w.negotiate(t.Context()))
		require.NoError(t, w.catchUp(t.Context(), new(sync.WaitGroup)), v)
	}
}

func TestGatewayWithPrefixLength(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body := `{"Name":"six","IPAM":{"Config":[{"Subnet":"fd00::/64","Gateway":"fd00::1/64"}]}}`
		if r.URL.Query().Get("filters") == `{"driver":{"weavemesh":true}}` {
			body = "[" + body + "]"
		}
		_, _ = w.Write([]byte(body))
	}))
	defer server.Close()
	api, err := Dial("tcp://" + server.Listener.Addr().String())
	require.NoError(t, err)
	defer api.Close()
	w := new(Watcher)
	w.api.Store(api)
	list, err := listNetworks(t.Context(), w.API(), "driver", "weavemesh")
	require.NoError(t, err)
	require.Equal(t, "fd00::1", list[0].IPAM.Config[0].Gateway.String())
	n, err := inspectNetwork(t.Context(), w.API(), "six")
	require.NoError(t, err)
	require.Equal(t, list[0].IPAM, n.IPAM)
}
