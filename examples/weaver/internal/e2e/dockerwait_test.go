//go:build docker

package e2e

import (
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/fastdp/node/problem"
)

// TestDockerWaitsForAddress starts a container in a subnet that stays full for longer than the driver waits.
func TestDockerWaitsForAddress(t *testing.T) {
	t.Parallel()
	eachEngine(t, 1, func(t *testing.T, hosts []*host) {
		h := hosts[0]
		resetAfterTest(t, h)
		daemon := h.start()
		h.hasNetwork()
		h.sh("docker network create -d weavemesh --ipam-driver weavemesh --opt default-network --subnet 10.32.200.0/30 tiny")
		h.sh("docker run -d --name one --network tiny" + sleeper)
		h.sh("docker run -d --name two --network tiny" + sleeper)
		h.sh("docker create --name app --network tiny --restart always" + sleeper)
		listed := func() bool {
			return slices.ContainsFunc(problems.Of(h.report()), func(p problem.Problem) bool {
				return p.Code == problems.ContainerWaiting.Code && p.Subject == "app"
			})
		}

		require.Contains(t, h.sh("! docker start app 2>&1"), "weaver is not ready")
		waitFor(t, listed)

		t.Log("the wait outlasts the daemon")
		h.stop(daemon, syscall.SIGTERM)
		h.start()
		waitFor(t, listed)

		h.sh("docker rm -f one")
		h.awaitPrints("running", "docker inspect -f {{.State.Status}} app")
		waitFor(t, func() bool { return !listed() })
	})
}
