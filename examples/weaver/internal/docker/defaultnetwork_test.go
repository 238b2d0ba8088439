package docker

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/moby/moby/client"
	"github.com/stretchr/testify/require"
)

// networkEngine simulates the networks of Docker before version 25, which allows several networks
// with the same name. It takes a second to create a network.
type networkEngine struct {
	events *io.PipeWriter
	stream *io.PipeReader

	mu       sync.Mutex
	drivers  []string // the driver of each network that has the default name
	refusals int      // the number of create requests that will still fail
	log      strings.Builder
}

func (e *networkEngine) RoundTrip(r *http.Request) (*http.Response, error) {
	response, err := engine(e.answer).RoundTrip(r)
	if strings.HasSuffix(r.URL.Path, "/events") {
		response.Body = e.stream
	}
	return response, err
}

func (e *networkEngine) answer(r *http.Request) (string, error) {
	create := strings.HasSuffix(r.URL.Path, "/networks/create")
	if create {
		time.Sleep(time.Second)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	switch {
	case create && e.refusals > 0:
		e.refusals--
		return "", errors.New("plugin not found")
	case create:
		e.drivers = append(e.drivers, "weavemesh")
		return `{"Id":"n1"}`, nil
	case !strings.HasSuffix(r.URL.Path, "/networks"):
	case !r.URL.Query().Has("filters"): // an unrelated network that the client cannot decode
		return `[{"Name":"six","IPAM":{"Config":[{"Gateway":"not an address"}]}}]`, nil
	case strings.Contains(r.URL.Query().Get("filters"), "name"):
		var list []string
		for _, driver := range e.drivers {
			list = append(list, fmt.Sprintf(`{"Name":"weave","Driver":%q}`, driver))
		}
		return "[" + strings.Join(list, ",") + "]", nil
	}
	return "[]", nil
}

func (e *networkEngine) Write(line []byte) (int, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.log.Write(line)
}

// Subnets6 takes a second, like peers that still have to agree on the prefix.
func (e *networkEngine) Subnets6(context.Context) (all, defaultSubnet netip.Prefix, err error) {
	time.Sleep(time.Second)
	return netip.MustParsePrefix("fd00::/64"), netip.MustParsePrefix("fd00::/64"), nil
}

// watch connects a watcher to the engine until the test ends.
func (e *networkEngine) watch(t *testing.T, ipv6 bool) {
	e.stream, e.events = io.Pipe()
	w, _ := newWatcher(t, nil)
	w.dial = func() (*client.Client, error) {
		return client.New(client.WithHost("unix:///engine"), client.WithHTTPClient(&http.Client{Transport: e}))
	}
	api, err := w.dial()
	require.NoError(t, err)
	w.api.Store(api)
	w.Subnet, w.Log = netip.MustParsePrefix("10.32.0.0/12"), slog.New(slog.NewTextHandler(e, nil))
	if ipv6 {
		w.Subnets6 = e.Subnets6
	}
	var running sync.WaitGroup
	running.Go(func() { _ = w.Run(t.Context()) })
	t.Cleanup(func() { _ = e.events.Close(); running.Wait() })
}

// set replaces the networks that have the default name, as another client would.
func (e *networkEngine) set(drivers ...string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.drivers = drivers
}

// reportRemoval sends the event for a removed network.
func (e *networkEngine) reportRemoval(name string) {
	fmt.Fprintf(e.events, `{"Type":"network","Action":"destroy","Actor":{"Attributes":{"name":%q}}}`+"\n", name)
}

// settle lets the watcher finish its work, and returns the networks and the log.
func (e *networkEngine) settle() (drivers []string, log string) {
	time.Sleep(10 * time.Minute)
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.drivers, e.log.String()
}

// TestDefaultNetworkIsCreatedOnce sends removal events while the network is being created. Docker
// replays the events of the second in which the watcher connects.
func TestDefaultNetworkIsCreatedOnce(t *testing.T) {
	for _, ipv6 := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			e := new(networkEngine)
			e.watch(t, ipv6)
			e.reportRemoval(DefaultNetwork)
			e.reportRemoval(DefaultNetwork)
			drivers, _ := e.settle()
			require.Equal(t, []string{"weavemesh"}, drivers, "ipv6: %t", ipv6)
		})
	}
}

// TestDefaultNetworkOfOtherClients lets other clients create the network while the watcher waits for
// the IPv6 subnet.
func TestDefaultNetworkOfOtherClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := new(networkEngine)
		e.watch(t, true)
		synctest.Wait()
		e.set("weavemesh", "weavemesh")
		drivers, log := e.settle()
		require.Len(t, drivers, 2)
		require.Contains(t, log, "2 Docker networks have the name weave")
	})
}

func TestDefaultNetworkIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := &networkEngine{refusals: 5}
		e.watch(t, false)
		drivers, log := e.settle()
		require.Equal(t, []string{"weavemesh"}, drivers)
		require.Equal(t, 1, strings.Count(log, "plugin not found"), log)
	})
}

func TestDefaultNetworkIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := &networkEngine{drivers: []string{"bridge"}}
		e.watch(t, false)
		drivers, log := e.settle()
		require.Equal(t, []string{"bridge"}, drivers)
		require.Contains(t, log, "uses the driver bridge")

		e.set()
		e.reportRemoval("other")
		drivers, _ = e.settle()
		require.Empty(t, drivers)

		e.reportRemoval(DefaultNetwork)
		drivers, _ = e.settle()
		require.Equal(t, []string{"weavemesh"}, drivers)
	})
}
