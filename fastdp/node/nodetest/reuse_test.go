package nodetest_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/nodetest"
)

// A container gets an address that a Detach has freed, while that Detach is still deleting its record.
func TestReusedAddressIsListedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		beforeSave := func() {}
		config := node.Config{Plaintext: true}
		machine.Adapt(&config, func(m *machine.Machine) {
			m.BeforeStep = func(id, step string) error {
				if id == "old" && step == "save" {
					beforeSave()
				}
				return nil
			}
		})

		network := nodetest.NewNetwork(t, time.Millisecond)
		n, err := network.Host("a").Join(t.Context(), config)
		require.NoError(t, err)
		c := &cluster{network, t, map[string]*node.Node{"a": n}}
		old := c.attach("a", node.Request{ID: "old"})

		var listed []node.Workload
		beforeSave = func() {
			c.attach("a", node.Request{ID: "new"})
			listed = n.Workloads()
		}
		require.NoError(t, n.Detach(t.Context(), "old"))

		require.Len(t, listed, 1)
		require.Equal(t, "new", listed[0].ID)
		require.Equal(t, old.Addresses, listed[0].Addresses)
	})
}
