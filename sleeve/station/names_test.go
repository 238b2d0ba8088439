package station

import (
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/base/chans"
)

// joinTogether starts three stations at the same moment and returns those that joined.
func joinTogether(t *testing.T, hostname string) (joined []*Node) {
	first := found(t, Config{Password: testPassword, Hostname: "first"})
	nodes, errs := make([]*Node, 3), make([]error, 3)
	var wg sync.WaitGroup
	for i := range nodes {
		wg.Go(func() {
			nodes[i], errs[i] = Join(t.Context(), Config{Password: testPassword, Listen: "127.0.0.1:0", Peers: []string{first.ListenAddr().String()}, Hostname: hostname})
		})
	}
	wg.Wait()
	for i, n := range nodes {
		if !errors.Is(errs[i], ErrNameTaken) {
			require.NoError(t, errs[i])
			t.Cleanup(func() { _ = n.Close() })
			joined = append(joined, n)
		}
	}
	return joined
}

func TestSimultaneousDefaultNames(t *testing.T) {
	t.Parallel()
	joined := joinTogether(t, "")
	names := map[string]bool{}
	require.Eventually(t, func() bool {
		clear(names)
		for _, n := range joined {
			names[n.Hostname()] = true
		}
		return len(names) == 3
	}, time.Minute, 10*time.Millisecond)
	require.Contains(t, names, machineLabel()+".weave.local")
}

func TestSimultaneousConfiguredName(t *testing.T) {
	t.Parallel()
	joined := joinTogether(t, "web")
	require.Eventually(t, func() bool { // on an overloaded machine, a station may lose the name after Join
		joined = slices.DeleteFunc(joined, func(n *Node) bool { return chans.IsClosed(n.Done()) })
		return len(joined) <= 1
	}, time.Minute, 10*time.Millisecond)
	require.Len(t, joined, 1)
}
