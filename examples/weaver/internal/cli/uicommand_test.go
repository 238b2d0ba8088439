package cli

import (
	"context"
	"io"
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/core"
)

func TestUIMinSecurity(t *testing.T) {
	t.Setenv(core.PasswordVariable, "")
	for level, want := range map[string]string{"pake": "--min-security: pake requires a password", "high": "--min-security"} {
		_, err := weaver(t, "ui", "--min-security", level, "127.0.0.1:1")
		require.ErrorContains(t, err, want)
	}

	t.Setenv(core.PasswordVariable, "a password for the test")
	const pakeVersion = 3
	require.Equal(t, pakeVersion, lowestVersionOfUI(t, "--min-security=pake"))
	require.Less(t, lowestVersionOfUI(t), pakeVersion)
}

// lowestVersionOfUI runs "weaver ui PEER", and returns the lowest protocol version that it offers.
func lowestVersionOfUI(t *testing.T, flags ...string) int {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	cmd := newUI()
	cmd.SetArgs(append(flags, l.Addr().String()))
	cmd.SetErr(t.Output())
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = cmd.ExecuteContext(ctx)
		_ = l.Close()
	}()
	defer func() { cancel(); <-done }()
	conn, err := l.Accept()
	require.NoError(t, err)
	defer func() { _ = conn.Close() }()
	var header [len("weave") + 1]byte
	_, err = io.ReadFull(conn, header[:])
	require.NoError(t, err)
	return int(header[len(header)-1])
}
