package docker

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/daemontest"
	"github.com/overweave/overweave/fastdp/allow"
	"github.com/overweave/overweave/fastdp/node"
)

// TestLeadsOutside checks for which rules the host joins an isolated network as a gateway.
func TestLeadsOutside(t *testing.T) {
	a := newAccess(newServices(t, daemontest.NewHost(t), core.Config{}))
	for text, want := range map[string]bool{
		"none": false, "db:5432": false, "db.shop": false, "weave.local": false, "db.shop.weave.local.": false, "10.32.7.0/24": false,
		"db,example.com": true, "db.shop.": true, "*": true, "@internet:443": true, "db,@refuse": false, "any:443": true, "10.32.0.0/15": true, "2001:db8::1": true,
	} {
		list, err := allow.Parse(text)
		require.NoError(t, err)
		require.Equal(t, want, a.leadsOutside(node.Workload{Network: "shop", AllowTo: list}), text)
	}
}
