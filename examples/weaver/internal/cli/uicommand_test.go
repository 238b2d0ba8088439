package cli

import (
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/protection"
	"github.com/overweave/overweave/mesh"
)

func TestUIMinSecurity(t *testing.T) {
	t.Setenv(protection.PasswordVariable, "")
	for level, want := range map[string]string{"pake": "--min-security pake requires one", "high": "--min-security"} {
		_, err := weaver(t, "ui", "--min-security", level, "127.0.0.1:1")
		require.ErrorContains(t, err, want)
	}

	t.Setenv(protection.PasswordVariable, oldSecret)
	require.False(t, uiJoinsLegacyPeer(t))
	require.True(t, uiJoinsLegacyPeer(t, "--min-security=legacy"))
}

// uiJoinsLegacyPeer runs "weaver ui PEER", and reports whether it connects to a peer that has only Weave Net's handshake.
func uiJoinsLegacyPeer(t *testing.T, flags ...string) (joined bool) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	router, err := mesh.New(mesh.Config{Name: 1, Listener: l, Password: []byte(oldSecret), MinSecurity: mesh.SecurityLegacy, NoDeltas: true})
	require.NoError(t, err)

	cmd := newUI()
	cmd.SetArgs(append(flags, l.Addr().String()))
	cmd.SetOut(t.Output())
	cmd.SetErr(t.Output())

	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	running.Go(func() { _ = router.Run(ctx) })
	running.Go(func() { _ = cmd.ExecuteContext(ctx) })

	require.Eventually(t, func() bool {
		status := router.Status()
		joined = len(status.Connections) > 0
		return joined || len(status.Ended) > 0
	}, time.Minute, 10*time.Millisecond)
	return joined
}
