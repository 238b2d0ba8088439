package mesh

import (
	"fmt"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/meshtest"
)

// Three replicas share a host, and differ only in their ports.
func TestSRVName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const service = "_mesh._tcp.example"
		network := meshtest.NewNetwork(time.Millisecond)
		var rs []*running
		for i := 1; i <= 3; i++ {
			c := inMemory(network, 1)
			c.Name, c.Listen = name(i), netip.AddrPortFrom(host(1), uint16(7000+i))
			rs = append(rs, start(t, c))
			network.SetName(fmt.Sprintf("%s:%d", service, 7000+i), host(1))
		}
		synctest.Wait()

		results, err := rs[0].JoinPeers(t.Context(), service, "_other._tcp.example")
		require.NoError(t, err)
		require.Len(t, results[0].Peers, 3)
		require.ErrorContains(t, results[1].Err, "no such host")

		rs[0].Forget("_other._tcp.example")
		time.Sleep(time.Minute)
		require.Equal(t, 3, rs[0].ExpectedPeers())
		require.Equal(t, []TargetStatus{{Address: service, Direct: true, State: "connected"}}, rs[0].Status().Targets)

		c := inMemory(network, 4)
		c.Network = struct{ Network }{c.Network}
		_, err = start(t, c).JoinPeers(t.Context(), service)
		require.ErrorContains(t, err, "no LookupSRV method")
	})
}
