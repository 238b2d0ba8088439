package docker

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/docker/driveropt"
)

// TestMulticastPrecedence joins networks in random orders. No two networks may ask for the same route, and the
// most specific route must belong to the first network in the list.
func TestMulticastPrecedence(t *testing.T) {
	ranked := []multicastClaim{
		{option: driveropt.MulticastOn, network: "video"}, {option: driveropt.MulticastOn, network: "voice"},
		{option: driveropt.MulticastDefault, network: "back"}, {option: driveropt.MulticastDefault, network: "front"},
	}
	random := rand.New(rand.NewPCG(1, 2))
	for round := range 300 {
		claims, hasNamespace := ranked[round%3:], round%2 == 0
		var earlier []multicastClaim
		longest, owners := 0, map[int]string{}
		for _, i := range random.Perm(len(claims)) {
			c, existing := claims[i], 0
			if hasNamespace {
				existing = longest
			}
			c.bits = c.routeBits(earlier, existing)
			if c.bits > 0 {
				require.NotContains(t, owners, c.bits)
				earlier, owners[c.bits], longest = append(earlier, c), c.network, max(longest, c.bits)
			}
		}
		require.Equal(t, claims[0].network, owners[longest])
	}
	require.Zero(t, ranked[2].routeBits(nil, multicastBits), "a running container keeps its route")
	require.Equal(t, multicastBits+1, ranked[0].routeBits(nil, multicastBits), "unless the option is explicit")
	require.Zero(t, ranked[0].routeBits(nil, maxMulticastBits))
}

func TestMulticastPrefixes(t *testing.T) {
	require.Equal(t, "[224.0.0.0/4]", fmt.Sprint(multicastPrefixes(4)))
	require.Equal(t, "[224.0.0.0/6 228.0.0.0/6 232.0.0.0/6 236.0.0.0/6]", fmt.Sprint(multicastPrefixes(6)))
	require.Equal(t, "239.192.0.0/10", multicastPrefixes(maxMulticastBits)[63].String())
}
