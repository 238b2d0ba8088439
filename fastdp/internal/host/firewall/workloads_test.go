package firewall

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWorkloadChangesOnlyItsOwnSources(t *testing.T) {
	var x workloadIndex
	sending := func(texts ...string) (w Workload) {
		for _, text := range texts {
			w.Sources = append(w.Sources, netip.MustParsePrefix(text))
		}
		return w
	}
	for i := range 200 {
		x.put(fmt.Sprint(i), sending(fmt.Sprintf("10.32.1.%d/32", i)))
	}
	require.Len(t, x.settle().added, 200)

	own, floating, nested := "10.32.0.2/32", "10.32.1.7/32", "10.33.0.0/24"
	x.put("web", sending(own, floating))
	require.Equal(t, workloadChange{added: sending(own).keys()}, x.settle())

	x.put("web", sending(own, nested))
	require.Equal(t, workloadChange{added: sending(nested).keys(), newKind: true}, x.settle())

	// The address passes to another workload without leaving the set.
	x.put("web", Workload{})
	x.put("db", sending(own))
	require.Equal(t, workloadChange{deleted: sending(nested).keys()}, x.settle())

	x.put("web", sending(nested))
	require.Equal(t, workloadChange{added: sending(nested).keys()}, x.settle(), "the set has stayed")
}
