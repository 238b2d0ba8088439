package ui

import (
	"context"
	"encoding/json"
	"net/http"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/events"
	"github.com/overweave/overweave/examples/weaver/internal/topology"
)

// Client is a [Source] that queries a daemon through its control socket.
type Client struct{ *api.Client }

// Topology implements [Source].
func (c Client) Topology(ctx context.Context, f func(topology.Update) error) error {
	return c.Stream(ctx, "/topology", func(line []byte) error {
		var u topology.Update
		if err := json.Unmarshal(line, &u); err != nil {
			return err
		}
		return f(u)
	})
}

// Events implements [Source].
func (c Client) Events(ctx context.Context, f func([]events.Event) error) error {
	return c.Stream(ctx, "/events?after=0", func(line []byte) error {
		var e events.Event
		if err := json.Unmarshal(line, &e); err != nil {
			return err
		}
		return f([]events.Event{e})
	})
}

// forward passes a GET request on to the daemon.
func (c Client) forward(w http.ResponseWriter, r *http.Request) {
	body, err := c.Get(r.Context(), r.URL.RequestURI())
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(body) // an error means that the page is closed
}
