package topology

import (
	"log/slog"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/traffic"
)

func TestOwnInterfacesAreNoContainers(t *testing.T) {
	own := []netip.Prefix{netip.MustParsePrefix("10.40.0.2/24")}
	want := []Container{{ID: "db"}}

	report := api.Report{Attachments: []api.Attachment{{ID: "db"}, {ID: "weave:expose:0123456789ab", Addresses: own}}}
	local := NewDescriber(traffic.NewTalks(slog.New(slog.DiscardHandler))).Describe(time.Now(), report)
	require.Equal(t, want, local.Containers)
	require.Equal(t, own, local.Addresses)
}
