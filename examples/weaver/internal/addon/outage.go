package addon

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/http"
	"net/url"
	"time"

	failures "k8s.io/apimachinery/pkg/api/errors"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"

	"github.com/overweave/overweave/internal/base/backoff"
)

// maxRedial is the longest pause between attempts to reach an API server that is down.
const maxRedial = 4 * time.Second

// observer is a transport that records whether the API server is available.
type observer struct {
	next  http.RoundTripper
	addon *Addon
}

func (o observer) RoundTrip(q *http.Request) (*http.Response, error) {
	response, err := o.next.RoundTrip(q)
	if errors.Is(q.Context().Err(), context.Canceled) {
		return response, err
	}
	failure := err
	if err == nil && (response.StatusCode >= http.StatusInternalServerError || response.StatusCode == http.StatusUnauthorized) {
		failure = errors.New(response.Status)
	}
	o.addon.health.update(func(h *healthState) {
		switch {
		case failure != nil && h.apiErr == nil:
			h.apiSince = time.Now()
			o.addon.Log.Warn("API server unavailable", "err", failure)
		case failure == nil && h.apiErr != nil:
			o.addon.Log.Info("API server available again")
		}
		h.apiErr = failure
	})
	return response, err
}

// listWatch lists and watches all objects of a kind.
//
// An informer backs off for up to a minute after repeated errors, and would miss changes for that
// long after an outage. So requests that do not reach a server are repeated here, where the
// informer does not notice them. Errors from a running server, such as overload, still reach it.
func listWatch(c rest.Interface, resource string) cache.ListerWatcher {
	lw := cache.NewFilteredListWatchFromClient(c, resource, meta.NamespaceAll, func(*meta.ListOptions) {})
	return &cache.ListWatch{
		ListWithContextFunc:  redial[runtime.Object](lw.ListWithContext),
		WatchFuncWithContext: redial[watch.Interface](lw.WatchWithContext),
	}
}

func redial[T any](request func(context.Context, meta.ListOptions) (T, error)) func(context.Context, meta.ListOptions) (T, error) {
	return func(ctx context.Context, options meta.ListOptions) (T, error) {
		for {
			result, err := request(ctx, options)
			_, unreachable := errors.AsType[*url.Error](err)
			down := unreachable || failures.IsServiceUnavailable(err) // a load balancer answers for the server
			if !down || backoff.Sleep(ctx, time.Second+rand.N(maxRedial-time.Second)) != nil {
				return result, err
			}
		}
	}
}
