package diagnostics

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/daemontest"
)

// TestWithoutEnded checks that reports leave out containers that have exited, but not running containers without an interface.
func TestWithoutEnded(t *testing.T) {
	list := []api.Attachment{{ID: "ended", NetNS: "/proc/0/ns/net", Port: "p1"}, {ID: "runs", NetNS: "/proc/self/ns/net", Port: "p2"}}
	ports := func() ([]string, error) { return []string{"lo"}, nil }
	report := withoutEnded(ports, func(api.Query) api.Report {
		return api.Report{Bridge: api.BridgeStatus{Missing: []string{"runs"}}, Attachments: append(list, api.Attachment{ID: "works", Port: "lo"})}
	})
	require.Equal(t, []string{"runs", "works"}, []string{report(api.Query{}).Attachments[0].ID, report(api.Query{}).Attachments[1].ID})

	waits := withoutEnded(ports, func(api.Query) api.Report { return api.Report{Attachments: list[1:]} })
	require.Len(t, waits(api.Query{}).Attachments, 1, "it waits for an address, and has lost no interface")
}

func TestParkedGuestIsInspectable(t *testing.T) {
	parked := api.Attachment{ID: "vm", Port: "p1", TAP: true, Parked: true}
	ended := api.Attachment{ID: "ended", Port: "p2", NetNS: "/proc/0/ns/net"}
	ports := func() ([]string, error) { return nil, nil }
	report := func(api.Query) api.Report { return api.Report{Attachments: []api.Attachment{parked, ended}} }
	require.Equal(t, []api.Attachment{parked}, inspectable(ports, report)(api.Query{}).Attachments)
	require.Empty(t, withoutEnded(ports, report)(api.Query{}).Attachments)
}

// TestPageToken checks that the URL of the topology page stays the same after a restart, if there is a state file.
func TestPageToken(t *testing.T) {
	tokenOfRun := func(prefix string) string {
		s := daemontest.NewHost(t).Open(core.Config{DBPrefix: prefix})
		defer func() { require.NoError(t, s.Close()) }()
		return pageToken(s.Node)
	}
	require.NotEqual(t, tokenOfRun(""), tokenOfRun(""))
	dir := t.TempDir()
	tokens := [2]string{tokenOfRun(dir), tokenOfRun(dir)}
	require.Len(t, tokens[0], 26)
	require.Equal(t, tokens[0], tokens[1])
}
