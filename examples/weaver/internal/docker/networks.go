package docker

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/client"

	"github.com/overweave/overweave/examples/weaver/internal/docker/plugin"
	"github.com/overweave/overweave/internal/base/backoff"
)

// ListNetworks asks Docker for the networks of our driver.
func (w *Watcher) ListNetworks(ctx context.Context) ([]network.Summary, error) {
	return listNetworks(ctx, w.API(), "driver", plugin.Name)
}

// CheckNetwork returns an error unless Docker has a network with an ID. The network may have any driver, because
// Docker names our driver after its socket.
func (w *Watcher) CheckNetwork(ctx context.Context, id string) error {
	_, err := inspectNetwork(ctx, w.API(), id)
	return err
}

// HasNetwork reports whether the last list of our driver's networks has a network with an ID.
func (w *Watcher) HasNetwork(id string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.ContainsFunc(w.networks, func(n network.Summary) bool { return n.ID == id })
}

// refreshNetworks reads the networks again. If Docker does not answer, the previous list stays.
func (w *Watcher) refreshNetworks(ctx context.Context) ([]network.Summary, error) {
	w.refreshing.Lock() // an older response must not overwrite a newer one
	defer w.refreshing.Unlock()
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	networks, err := w.ListNetworks(ctx)
	if err != nil {
		return nil, err
	}
	w.Networks.SetDockerNetworks(networks)

	w.mu.Lock()
	defer w.mu.Unlock()
	w.networks = networks
	return networks, nil
}

// awaitNetworks waits for the refreshes that network events have started so far.
func (w *Watcher) awaitNetworks() {
	w.mu.Lock()
	done := w.refreshed
	w.mu.Unlock()
	if done != nil {
		<-done
	}
}

// networksChanged refreshes the networks in the background. It retries until Docker answers, because names
// of the form NAME.NETWORK and the range for virtual addresses depend on the list.
func (w *Watcher) networksChanged(ctx context.Context, work *sync.WaitGroup) {
	done := make(chan struct{})
	w.mu.Lock()
	w.refreshed = done
	w.mu.Unlock()
	work.Go(func() {
		_, err := w.refreshNetworks(ctx)
		close(done) // containers wait only for the first attempt
		for err != nil && backoff.Sleep(ctx, maxRetry) == nil && !stopped(ctx, w.API()) {
			_, err = w.refreshNetworks(ctx)
		}
	})
}

// Docker up to 28.0 reports the IPv6 gateway of a network that was created without --subnet with a
// prefix length, which the client cannot decode. The functions below then repeat the request
// themselves, and repair the response.

var gatewayWithLength = regexp.MustCompile(`("Gateway":"[0-9a-f:]+)/\d+"`)

// maxNetworks limits the size of a response. It is enough for 100,000 endpoints.
const maxNetworks = 64 << 20

func undecodable(err error) bool { return err != nil && strings.Contains(err.Error(), "ParseAddr") }

// listNetworks returns the networks that match a filter.
func listNetworks(ctx context.Context, api *client.Client, key, value string) (list []network.Summary, err error) {
	filters := client.Filters{}.Add(key, value)
	result, err := api.NetworkList(ctx, client.NetworkListOptions{Filters: filters})
	if !undecodable(err) {
		return result.Items, err
	}
	query, _ := json.Marshal(filters) // a map of strings can always be encoded
	err = getRepaired(ctx, api, "/networks?filters="+url.QueryEscape(string(query)), &list)
	return list, err
}

func inspectNetwork(ctx context.Context, api *client.Client, id string) (n network.Inspect, err error) {
	result, err := api.NetworkInspect(ctx, id, client.NetworkInspectOptions{})
	if !undecodable(err) {
		return result.Network, err
	}
	err = getRepaired(ctx, api, "/networks/"+url.PathEscape(id), &n)
	return n, err
}

func getRepaired(ctx context.Context, api *client.Client, path string, v any) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+client.DummyHost+path, nil)
	if err != nil {
		return err
	}
	dial := func(context.Context, string, string) (net.Conn, error) { return api.Dialer()(ctx) }
	response, err := (&http.Transport{DialContext: dial, DisableKeepAlives: true}).RoundTrip(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("GET %s: %s", path, response.Status)
	}
	body, err := io.ReadAll(io.LimitReader(response.Body, maxNetworks))
	if err != nil {
		return err
	}
	return json.Unmarshal(gatewayWithLength.ReplaceAll(body, []byte(`$1"`)), v)
}
