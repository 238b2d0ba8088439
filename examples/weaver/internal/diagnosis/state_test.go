package diagnosis

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
)

func TestLabel(t *testing.T) {
	id := strings.Repeat("0123456789abcdef", 4)
	for want, att := range map[string]api.Attachment{
		"shop/web-1":     {ID: "cni:weave/" + id + "/eth0", Pod: &api.Pod{Namespace: "shop", Name: "web-1"}},
		"db.weave.local": {ID: id, Names: []string{"db.weave.local."}},
		"0123456789ab":   {ID: "cni:weave/" + id + "/eth0"},
		"mine":           {ID: "mine", Names: []string{"other.weave.local."}},
	} {
		require.Equal(t, want, label(att))
	}
}
