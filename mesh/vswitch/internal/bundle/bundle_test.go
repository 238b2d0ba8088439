package bundle

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func loadVectors(t *testing.T, file string, into any) {
	t.Helper()
	raw, err := os.ReadFile("../../testdata/" + file)
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(raw, into))
}

func TestVectorCommonOverlays(t *testing.T) {
	var v struct {
		Features struct {
			Common []struct {
				Index  []string `json:"index_to_overlay"`
				Own    []string `json:"own_offer"`
				Theirs *string  `json:"their_offer"`
			} `json:"common_list_as_computed_by_weave_net_2_8"`
		} `json:"overlay_features"`
	}
	loadVectors(t, "sleeve.json", &v)
	require.NotEmpty(t, v.Features.Common)
	for _, c := range v.Features.Common {
		if c.Theirs == nil {
			continue // no key: TestVectorBundle
		}
		// 2.8 always goes by its own order, as we do when we have dialled.
		require.Equal(t, c.Index, Common(c.Own, strings.Fields(*c.Theirs), true), "%+v", c)
	}
}

func TestCommonOverlaysInOrderOfDialler(t *testing.T) {
	ours, theirs := []string{"a", "b", "c"}, []string{"c", "x", "b", "a", "b"}
	require.Equal(t, []string{"a", "b", "c"}, Common(ours, theirs, true))
	require.Equal(t, []string{"c", "b", "a"}, Common(ours, theirs, false))
	require.Equal(t, Common(ours, theirs, true), Common(theirs, ours, false), "both ends agree")
	require.Empty(t, Common(ours, []string{"x"}, true))

	var many []string
	for i := range 1000 {
		many = append(many, fmt.Sprint(i))
	}
	require.Len(t, Common(many, many, true), 255, "the index has one byte")
}
