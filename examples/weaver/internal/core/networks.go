package core

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/netip"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/internal/format/input"
	"github.com/overweave/overweave/ipam/network"
)

// ErrNoNetworks is the error for requests about named networks if the daemon has no IPv4 allocator.
var ErrNoNetworks = fmt.Errorf("%w: named networks need an IPv4 range in --ipalloc-range", node.ErrUnsupported)

func (s controlAPI) networkRoutes(mux *http.ServeMux) {
	waitsFor := func(api.NetworkRequest) string {
		if s.IPAM == nil {
			return busyElsewhere
		}
		st := s.IPAM.Status()
		return cmp.Or(s.missingHosts(st), "other peers: "+cmp.Or(st.NotGiving, "they have not responded yet"))
	}
	mux.HandleFunc("POST /networks/create", Handle(func(ctx context.Context, n network.Network) (network.Network, error) {
		if s.Networks == nil {
			return n, ErrNoNetworks
		}
		n.Name = input.Trim(n.Name)
		n, err := s.Networks.Create(ctx, n)
		return n, suggestRemoval(err)
	}, func(network.Network) string { return waitsFor(api.NetworkRequest{}) }))
	mux.HandleFunc("POST /networks/remove", Handle(func(ctx context.Context, r api.NetworkRequest) (struct{}, error) {
		if s.Networks == nil {
			return struct{}{}, ErrNoNetworks
		}
		return struct{}{}, suggestRemoval(s.Networks.Remove(ctx, input.Trim(r.Network)))
	}, waitsFor))
	mux.HandleFunc("POST /networks/expose", Handle(func(ctx context.Context, r api.NetworkRequest) ([]netip.Prefix, error) {
		return s.Node.ExposeNetwork(ctx, r.Network)
	}, waitsFor))
	routeWaitsFor := func(api.RouteRequest) string { return waitsFor(api.NetworkRequest{}) }
	mux.HandleFunc("POST /routes/add", Handle(func(ctx context.Context, r api.RouteRequest) (network.Offer, error) {
		return s.Node.AddRoute(ctx, node.Route(r))
	}, routeWaitsFor))
	mux.HandleFunc("POST /routes/remove", Handle(func(ctx context.Context, r api.RouteRequest) (struct{}, error) {
		return struct{}{}, s.Node.RemoveRoute(ctx, node.Route(r))
	}, routeWaitsFor))
	mux.HandleFunc("POST /routes/restrict", Handle(func(ctx context.Context, _ struct{}) (struct{}, error) {
		return struct{}{}, s.Node.Restrict(ctx)
	}, func(struct{}) string { return "" }))
	mux.HandleFunc("POST /routes/unrestrict", Handle(func(ctx context.Context, r api.RouteRequest) (struct{}, error) {
		return struct{}{}, s.Node.Unrestrict(ctx, node.Route(r))
	}, routeWaitsFor))
	mux.HandleFunc("POST /networks/hide", Handle(func(ctx context.Context, r api.NetworkRequest) (struct{}, error) {
		return struct{}{}, s.Node.HideNetwork(ctx, r.Network)
	}, waitsFor))
}
