package sendq

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
)

type emptyData struct{}

func (emptyData) Encode() [][]byte              { return nil }
func (emptyData) Merge(gossip.Data) gossip.Data { return emptyData{} }

// If an offer could replace the response to a pull, a busy channel would never deliver that response.
func TestOnlyUpdatesMergeIntoUpdate(t *testing.T) {
	for updates, want := range map[[2]bool]bool{{true, true}: true, {true, false}: false, {false, true}: false} {
		merged, err := (&Item{Data: emptyData{}, Update: updates[0]}).merge(&Item{Data: emptyData{}, Update: updates[1]})
		require.NoError(t, err)
		require.Equal(t, want, merged.Update, updates)
	}
}
