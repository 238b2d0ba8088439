package probe

import (
	"context"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh"
)

// TestTryPasswordsAboveTheRateLimit makes more handshakes than a daemon accepts in one burst.
func TestTryPasswordsAboveTheRateLimit(t *testing.T) {
	router, err := mesh.New(mesh.Config{Name: 1, Listen: netip.MustParseAddrPort("127.0.0.1:0"), Password: []byte("secret")})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- router.Run(ctx) }()
	defer func() {
		cancel()
		<-done
	}()

	require.Eventually(t, func() bool { return router.Addr().IsValid() }, time.Minute, time.Millisecond)

	for range 30 {
		conn, err := net.Dial("tcp", router.Addr().String())
		require.NoError(t, err)
		_, err = TryPasswords(ctx, conn, nil, "")
		require.ErrorIs(t, err, mesh.ErrPassword)
	}
}
