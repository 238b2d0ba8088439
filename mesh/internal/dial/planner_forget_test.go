package dial

import (
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/topology"
)

func TestForgottenPeerIsNotRedialled(t *testing.T) {
	for _, forgetFirst := range []bool{true, false} {
		p := NewPlanner(Config{Port: 6783, Discovery: true}, topology.New(&topology.Entry{Name: name(9)}, rand.IntN))
		require.NoError(t, p.targets.connect(false, []string{"10.0.0.1", "10.0.0.2"}, time.Now()))
		p.Connected(Conn{Name: name(1), Addr: netip.MustParseAddrPort("10.0.0.1:40000")})
		p.Connected(Conn{Name: name(2), Addr: netip.MustParseAddrPort("10.0.0.2:40000")})
		if forgetFirst {
			p.forgetNeighbours("10.0.0.1")
		}
		p.Disconnected(name(1), false)
		p.Disconnected(name(2), false)
		if !forgetFirst {
			p.forgetNeighbours("10.0.0.1")
		}
		require.False(t, p.book.contains(name(1)))
		require.True(t, p.book.contains(name(2)))
	}
}
