package diagnose

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh"
)

func TestSecurityLevel(t *testing.T) {
	for _, tt := range []struct {
		level mesh.Security // empty without a password
		lab   bool
		want  string
	}{
		{"", false, "no password is set"},
		{"", true, ""},
		{mesh.SecurityNone, true, "any host can join although a password is set"},
		{mesh.SecurityLegacy, true, "guess the password offline"},
		{mesh.SecurityPAKE, false, ""},
	} {
		problems := SecurityLevel(mesh.Status{Encryption: tt.level != "", MinSecurity: tt.level}, Leeway{Lab: tt.lab})
		if tt.want == "" {
			require.Empty(t, problems, "%+v", tt)
			continue
		}

		require.Len(t, problems, 1, "%+v", tt)
		require.Contains(t, problems[0].Text, tt.want)
		require.True(t, problems[0].Warning, "the host must stay ready")
	}
}

func TestLegacyPeers(t *testing.T) {
	now := time.Now()
	ended := func(addr string, ago time.Duration, err error) mesh.EndedStatus {
		return mesh.EndedStatus{Address: netip.MustParseAddrPort(addr), At: now.Add(-ago), Err: err}
	}
	const retrying, gone, migrated, migratedAndRefused = "10.0.0.1:4000", "10.0.0.2:4000", "10.0.0.3:4000", "10.0.0.4:4000"

	m := mesh.Status{
		MinSecurity: mesh.SecurityPAKE,
		Connections: []mesh.ConnStatus{{Address: netip.MustParseAddrPort(migrated)}},
		Ended: []mesh.EndedStatus{
			ended(migratedAndRefused, 0, mesh.ErrPassword),
			ended(retrying, time.Second, mesh.ErrNoPAKE),
			ended(retrying, 2*time.Second, mesh.ErrNoPAKE),
			ended(migrated, 3*time.Second, mesh.ErrNoPAKE),
			ended(migratedAndRefused, 4*time.Second, mesh.ErrNoPAKE),
			ended(gone, refusalLifetime, mesh.ErrNoPAKE),
		},
	}
	problems := legacyPeers(m, now)
	require.Len(t, problems, 1)
	require.Equal(t, "10.0.0.1", problems[0].Subject)

	// The level is low enough already, so the refusal happened at an address where a stranger may answer.
	m.MinSecurity = mesh.SecurityLegacy
	require.Empty(t, legacyPeers(m, now))
	require.NotContains(t, unreachable(m, mesh.TargetStatus{Err: mesh.ErrNoPAKE}).Remedy, "MinSecurity")
}
