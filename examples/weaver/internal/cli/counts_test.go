package cli

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/status"
	"github.com/overweave/overweave/ipam/network"
)

func TestCountsOmitTheHost(t *testing.T) {
	const id = "0123456789ab"
	r := api.Report{
		Attachments: []api.Attachment{{ID: "db", NetworkID: id}, {ID: "weave:expose:" + id, NetworkID: id}},
		Networks:    &network.Status{Networks: []network.Network{{ID: id, Name: "shop"}}},
	}

	require.Contains(t, overview(r, painter(false)), " 1 container,")
	require.Contains(t, status.Summary(r), "Attached: 1\n")
	require.Regexp(t, ` 1 +ok$`, strings.TrimSpace(status.Networks(r)))
	require.Equal(t, 1, listNetworks(r)[0].Attached)
	require.Equal(t, []string{"db"}, containerNames(r))
}
