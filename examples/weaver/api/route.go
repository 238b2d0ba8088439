package api

import (
	"context"
	"net/http"
	"net/netip"

	"github.com/overweave/overweave/ipam/network"
)

// RouteRequest describes a route for which the daemon's host is a gateway. [Report.Routes] lists all routes.
type RouteRequest struct {
	Prefix       netip.Prefix `json:"prefix"`                 // 0.0.0.0/0 and ::/0 make an exit gateway
	Network      string       `json:"network,omitempty"`      // name or ID; empty for the default network
	NoMasquerade bool         `json:"noMasquerade,omitempty"` // the subnet sees the containers' own addresses
	Inbound      bool         `json:"inbound,omitempty"`      // the subnet may call containers; requires NoMasquerade
}

// AddRoute makes the daemon's host a gateway, or changes the options of its route. If the host cannot forward at
// the moment, the route is still added, and the result says why.
func (c *Client) AddRoute(ctx context.Context, r RouteRequest) (offer network.Offer, err error) {
	return offer, c.Call(ctx, http.MethodPost, "/routes/add", r, &offer)
}

// RemoveRoute reverses [Client.AddRoute] for r.Prefix and r.Network.
func (c *Client) RemoveRoute(ctx context.Context, r RouteRequest) error {
	return c.Call(ctx, http.MethodPost, "/routes/remove", r, nil)
}

// Restrict makes the daemon's host forward only for its own containers, published ports and routes.
func (c *Client) Restrict(ctx context.Context) error {
	return c.Call(ctx, http.MethodPost, "/routes/restrict", struct{}{}, nil)
}

// Unrestrict makes the daemon's host a router for other machines, if exit is zero. Otherwise the exit route with
// exit.Prefix and exit.Network leads to the subnets of removed routes.
func (c *Client) Unrestrict(ctx context.Context, exit RouteRequest) error {
	return c.Call(ctx, http.MethodPost, "/routes/unrestrict", exit, nil)
}
