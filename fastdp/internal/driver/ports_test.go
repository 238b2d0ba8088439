package driver

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A single request may list all ports, so the test also compares the requests with the minimum.
func TestPortRequestsAtTwoSizes(t *testing.T) {
	bubble(t, func(t *testing.T, r *bench) {
		count := func(change func() error) int {
			time.Sleep(time.Second) // of the simulated clock
			before := r.Kernel.Requests()
			require.NoError(t, change())
			time.Sleep(time.Second)
			return r.Kernel.Requests() - before
		}
		added := 0
		for _, size := range []int{2, 200} {
			for ; added < size; added++ {
				require.NoError(t, r.AddPort(t.Context(), fmt.Sprint("idle", added)))
			}
			before := len(r.translator.Ports.Load().ByNumber)
			require.Equal(t, 2, count(func() error { return r.AddPort(t.Context(), "new") }), "look up and create")
			require.Len(t, r.translator.Ports.Load().ByNumber, before+1)
			require.Equal(t, 2, count(func() error { return r.RemovePort(t.Context(), "new") }), "look up and delete")
			require.Len(t, r.translator.Ports.Load().ByNumber, before)
		}
	})
}
