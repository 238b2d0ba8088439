package diagnostics

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/attach"
	"github.com/overweave/overweave/examples/weaver/internal/store"
)

// TestMissing checks that the end of a container is no fault, other than the loss of its interface.
func TestMissing(t *testing.T) {
	list := []api.Attachment{{ID: "ended", NetNS: "/proc/0/ns/net", Port: "p1"}, {ID: "runs", NetNS: "/proc/self/ns/net", Port: "p2"}}
	require.Equal(t, []string{"runs"}, attach.Missing(list, nil))
	ports := func() ([]string, error) { return []string{"lo"}, nil }
	report := withoutEnded(ports, func() api.Report {
		return api.Report{Bridge: api.BridgeStatus{Missing: []string{"runs"}}, Attachments: append(list, api.Attachment{ID: "works", Port: "lo"})}
	})
	require.Equal(t, []string{"runs", "works"}, []string{report().Attachments[0].ID, report().Attachments[1].ID})

	waits := withoutEnded(ports, func() api.Report { return api.Report{Attachments: list[1:]} })
	require.Len(t, waits().Attachments, 1, "it waits for an address, and has lost no interface")
}

// TestPageToken checks that the URL of the topology page stays the same after a restart, if there is a state file.
func TestPageToken(t *testing.T) {
	var s *store.Store
	require.NotEqual(t, pageToken(s), pageToken(s))
	c := store.Prefix(t.TempDir())
	var tokens [2]string
	for i := range tokens {
		s, err := store.Open(c)
		require.NoError(t, err)
		tokens[i] = pageToken(s)
		require.NoError(t, s.Close())
	}
	require.Len(t, tokens[0], 26)
	require.Equal(t, tokens[0], tokens[1])
}
