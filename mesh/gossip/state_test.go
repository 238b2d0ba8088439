package gossip_test

import (
	"context"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/gossip/gossiptest"
)

// natural is a state of which the largest value wins. It panics on negative ones.
type natural int

func (n natural) MarshalBinary() ([]byte, error) { return []byte(strconv.Itoa(int(n))), nil }

func (n natural) Merge(other natural) (natural, bool) {
	if other < 0 {
		panic("negative")
	}
	return max(n, other), other > n
}

func decodeNatural(b []byte) (natural, error) {
	n, err := strconv.Atoi(string(b))
	return natural(n), err
}

// TestStateAfterPanic sends a value on which Merge panics. The bus counts a fault, and the State must remain usable.
func TestStateAfterPanic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		bus := gossiptest.New(gossiptest.Config{})
		s, err := gossip.NewState(bus.Node(gossip.Member{Name: 1}), "n", natural(1), decodeNatural, nil)
		require.NoError(t, err)
		_, err = gossip.NewState(bus.Node(gossip.Member{Name: 2}), "n", natural(-1), decodeNatural, nil)
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go func() { _ = bus.Run(ctx) }()
		time.Sleep(time.Minute)
		require.NotEmpty(t, bus.Faults())
		require.EqualValues(t, 1, s.Value())
		s.Change(func(natural) natural { return 2 })
		require.EqualValues(t, 2, s.Value())
	})
}

func TestDeferrableStatePacesCompleteValues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		forwards := func(values int, options ...gossip.StateOption) (count int) {
			bus := &spy{Node: gossiptest.New(gossiptest.Config{}).Node(gossip.Member{Name: 1})}
			s, err := gossip.NewState(bus, "n", natural(0), decodeNatural, nil, options...)
			require.NoError(t, err)

			for value := 1; value <= values; value++ {
				data, err := bus.OnGossip([]byte(strconv.Itoa(value)))
				require.NoError(t, err)
				if data != nil {
					count++
				}
				time.Sleep(100 * time.Millisecond)
			}

			require.EqualValues(t, values, s.Value())
			return count
		}

		require.Equal(t, 100, forwards(100))
		require.Equal(t, 3, forwards(3, gossip.Deferrable()))
		require.Less(t, forwards(100, gossip.Deferrable()), 10)
	})
}
