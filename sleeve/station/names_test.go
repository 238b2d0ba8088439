package station

import (
	"errors"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// joinTogether starts three stations at the same moment and returns those that joined.
func joinTogether(t *testing.T, hostname string) (joined []*Node) {
	first := found(t, Config{Hostname: "first"})
	nodes, errs := make([]*Node, 3), make([]error, 3)
	var wg sync.WaitGroup
	for i := range nodes {
		wg.Go(func() {
			nodes[i], errs[i] = Join(t.Context(), Config{Listen: "127.0.0.1:0", Peers: []string{first.ListenAddr().String()}, Hostname: hostname})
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
	names := map[string]bool{}
	for _, n := range joinTogether(t, "") {
		names[n.Hostname()] = true
	}
	require.Len(t, names, 3)
	require.Contains(t, names, machineLabel()+".weave.local")
}

func TestSimultaneousConfiguredName(t *testing.T) {
	t.Parallel()
	require.Len(t, joinTogether(t, "web"), 1)
}
