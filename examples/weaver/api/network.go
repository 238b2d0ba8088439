package api

import (
	"context"
	"errors"
	"net/http"
	"net/netip"

	"github.com/overweave/overweave/ipam/network"
)

// ErrOtherNetwork matches the error from [Client.Attach] if the interface exists in another network.
var ErrOtherNetwork = errors.New("belongs to another network")

// NetworkRequest names the network of a request.
type NetworkRequest struct {
	Network string `json:"network"` // name or ID
}

// CreateNetwork returns the named network n.Name, and creates it on all hosts if it does not exist.
// Subnets that are zero are chosen automatically.
func (c *Client) CreateNetwork(ctx context.Context, n network.Network) (created network.Network, err error) {
	return created, c.Call(ctx, http.MethodPost, "/networks/create", n, &created)
}

// RemoveNetwork removes the network with a name or an ID from all hosts. It must have no containers.
func (c *Client) RemoveNetwork(ctx context.Context, name string) error {
	return c.Call(ctx, http.MethodPost, "/networks/remove", NetworkRequest{name}, nil)
}

// ExposeNetwork makes the daemon's host a member of a network, opens its ports to that network, and returns the host's addresses there.
func (c *Client) ExposeNetwork(ctx context.Context, name string) (addrs []netip.Prefix, err error) {
	return addrs, c.Call(ctx, http.MethodPost, "/networks/expose", NetworkRequest{name}, &addrs)
}

// HideNetwork reverses [Client.ExposeNetwork].
func (c *Client) HideNetwork(ctx context.Context, name string) error {
	return c.Call(ctx, http.MethodPost, "/networks/hide", NetworkRequest{name}, nil)
}
