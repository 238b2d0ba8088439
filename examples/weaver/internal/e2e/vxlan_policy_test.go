package e2e

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestVXLANPolicies checks that network policies apply to frames that the kernel forwards.
func TestVXLANPolicies(t *testing.T) {
	t.Parallel()
	state := filepath.Join(t.TempDir(), "state.yaml")
	require.NoError(t, os.WriteFile(state, []byte(policyState+"---\n{kind: Pod, metadata: {name: other, namespace: shop}}\n"), 0o600))
	flags := vxlanMode + " " + onlyTunnels + " --network-policies=" + state
	m := tunnelHosts(t, "10.99.0.%d", flags, flags)
	for i, pod := range []string{"other", "db"} {
		m[i].container = m[i].host.container(pod)
		m[i].addr = m[i].attach(api.AttachRequest{NetNS: m[i].container.Path(), ID: pod, Pod: &api.Pod{Namespace: "shop", Name: pod}}).Addresses[0]
	}
	other, db := m[0], m[1]
	requireDownload(t, db, other)
	labtest.NewStream(t, db.container, other.container, other.addr.Addr())
	awaitOffloads(t, other, db)
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	require.Error(t, reach(ctx, other.container, db.container, db.addr.Addr()))
}
