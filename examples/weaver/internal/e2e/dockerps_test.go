//go:build docker

package e2e

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/docker"
)

// TestDockerListOnTerminal checks that ps shows the containers of the network driver by their names in Docker.
func TestDockerListOnTerminal(t *testing.T) {
	t.Parallel()
	h := withEngines(t, docker.Current, 1)[0]
	resetAfterTest(t, h)
	h.start()
	h.hasNetwork()
	h.isolatedNetwork("shop")
	h.sh("docker run -d --name db --network shop" + sleeper)
	h.sh("docker run -d --name web --network weave" + sleeper)
	h.reaches("db", "db")

	cmd := h.docker.Command(t.Context(), weaverPath(t), "ps", "--http-addr", h.socket())
	table := h.showOnTerminal(cmd.Cmd, cmd.Start, "NO_COLOR=1")
	t.Log("\n" + table)
	require.Regexp(t, `\ndb +\S*db\.shop\S* +shop +running +10\.`, table)
	require.Regexp(t, `\nweb +\S+ +default +running +10\.`, table)
}
