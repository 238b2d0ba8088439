package topology

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

// oneMember is a bus whose only member is peer 1.
type oneMember struct{ gossip.Bus }

func (oneMember) Members() []gossip.Member { return []gossip.Member{{Name: 1}} }

func TestCollectorSleepsUntilAHostIsDue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := NewCollector(oneMember{}, nil, nil)
		require.Equal(t, flushPause, c.pause(), "a host that was never asked")

		for due, want := range map[time.Duration]time.Duration{
			-time.Second:           flushPause,
			600 * time.Millisecond: 600 * time.Millisecond,
			MinInterval:            membersInterval,
		} {
			c.hosts = map[peer.Name]*host{1: {next: time.Now().Add(due)}}
			require.Equal(t, want, c.pause())
		}
	})
}
