package main

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

// newGRPCClient is shown in docs/guides/libraries.md.
func newGRPCClient(router *mesh.Router, server peer.Name) (*grpc.ClientConn, error) {
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		return router.DialContext(ctx, "mesh", address)
	}
	addr := mesh.StreamAddr{Peer: server, Service: "grpc"}
	return grpc.NewClient("passthrough:///"+addr.Host(),
		grpc.WithContextDialer(dial),
		grpc.WithTransportCredentials(insecure.NewCredentials()))
}

// TestGRPCOverMesh runs gRPC via a relay. It is in this module to keep gRPC out of the SDK's go.mod.
func TestGRPCOverMesh(t *testing.T) {
	t.Setenv("HTTPS_PROXY", "http://127.0.0.1:1") // gRPC must not pass this address to the dial function
	synctest.Test(t, func(t *testing.T) {
		network := meshtest.NewNetwork(time.Millisecond)
		run := func(ctx context.Context, i byte) *mesh.Router {
			addr := netip.AddrFrom4([4]byte{10, 0, 0, i})
			r, err := mesh.New(mesh.Config{
				Name: peer.Name(i), Network: network.Host(addr), Listen: netip.AddrPortFrom(addr, mesh.DefaultPort),
				Targets: []string{"10.0.0.1"}, NoDiscovery: true,
			})
			require.NoError(t, err)
			go func() { _ = r.Run(ctx) }()
			synctest.Wait()
			return r
		}
		relayCtx, stopRelay := context.WithCancel(t.Context())
		defer stopRelay()
		run(relayCtx, 1)
		from, to := run(t.Context(), 2), run(t.Context(), 3)
		require.NoError(t, from.WaitPeers(t.Context(), 2))

		listener, err := to.Listen("grpc")
		require.NoError(t, err)
		server, checks := grpc.NewServer(), health.NewServer()
		healthpb.RegisterHealthServer(server, checks)
		go func() { _ = server.Serve(listener) }()
		defer server.Stop()

		conn, err := newGRPCClient(from, to.Self().Name)
		require.NoError(t, err)
		defer conn.Close()
		client := healthpb.NewHealthClient(conn)

		request := &healthpb.HealthCheckRequest{Service: strings.Repeat("x", 2<<20)} // more than a stream buffers
		checks.SetServingStatus(request.Service, healthpb.HealthCheckResponse_SERVING)
		response, err := client.Check(t.Context(), request)
		require.NoError(t, err)
		require.Equal(t, healthpb.HealthCheckResponse_SERVING, response.Status)

		watch, err := client.Watch(t.Context(), request)
		require.NoError(t, err)
		_, err = watch.Recv()
		require.NoError(t, err)
		time.Sleep(5 * time.Minute)
		checks.SetServingStatus(request.Service, healthpb.HealthCheckResponse_NOT_SERVING)
		response, err = watch.Recv()
		require.NoError(t, err)
		require.Equal(t, healthpb.HealthCheckResponse_NOT_SERVING, response.Status)

		stopRelay()
		_, err = watch.Recv()
		require.Equal(t, codes.Unavailable, status.Code(err))
	})
}
