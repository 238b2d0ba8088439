package main

import (
	"context"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/overweave/overweave/crypto/pake"
)

// TestGRPCOverPAKE follows docs/guides/sdk.md. It is in this module to keep gRPC out of the SDK's go.mod.
func TestGRPCOverPAKE(t *testing.T) {
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)

	server := grpc.NewServer()
	healthpb.RegisterHealthServer(server, health.NewServer())
	go func() { _ = server.Serve(pake.NewListener(tcp, pake.Config{Password: "right"})) }()
	defer server.Stop()

	call := func(password string) error {
		dialer := &pake.Dialer{Config: pake.Config{Password: password}}
		dial := func(ctx context.Context, address string) (net.Conn, error) {
			return dialer.DialContext(ctx, "tcp", address)
		}
		conn, err := grpc.NewClient("passthrough:///"+tcp.Addr().String(),
			grpc.WithContextDialer(dial),
			grpc.WithTransportCredentials(insecure.NewCredentials()))
		require.NoError(t, err)
		defer conn.Close()

		_, err = healthpb.NewHealthClient(conn).Check(t.Context(), new(healthpb.HealthCheckRequest))
		return err
	}

	require.NoError(t, call("right"))
	require.ErrorContains(t, call("wrong"), pake.ErrPassword.Error())
}
