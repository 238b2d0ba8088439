package keyring

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestCloseAndReplace(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		h, revoked := c.hosts[1], c.hosts[2]
		first := h.manager
		require.NoError(t, first.Close())
		_, err := first.Survey(t.Context())
		require.ErrorIs(t, err, net.ErrClosed)

		require.NoError(t, c.operator().Revoke(c.within(10*time.Second), revoked.id))
		require.ErrorIs(t, first.Submit(t.Context(), c.hosts[0].manager.orders[revoked.id.Name].raw), net.ErrClosed)
		require.Empty(t, h.state)

		second, err := New(first.cfg)
		require.NoError(t, err)
		ended := make(chan error)
		go func() { ended <- second.Run(context.Background()) }()
		require.NoError(t, first.Close(), "a repeated call leaves the new manager alone")

		time.Sleep(time.Minute)
		require.NotEmpty(t, h.state, "the new manager has fetched the missed order")
		requireMembers(t, 2, h)

		require.NoError(t, second.Close())
		require.NoError(t, <-ended)
	})
}

// A new manager loads the state as soon as Close has returned, so the state must be complete by then.
func TestCloseWithoutRunWaitsForTheDisk(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 2)
		h, revoked := c.hosts[0], c.hosts[1]
		require.NoError(t, c.operator().Revoke(c.within(10*time.Second), revoked.id))
		order := h.manager.orders[revoked.id.Name].raw
		require.NoError(t, h.manager.Close())

		var stored []byte
		config := h.manager.cfg
		config.Store = saveFunc(func(b []byte) error {
			time.Sleep(time.Minute)
			stored = b
			return nil
		})
		m, err := New(config)
		require.NoError(t, err)
		require.NoError(t, m.Submit(t.Context(), order))

		require.NoError(t, m.Close())
		require.NotEmpty(t, stored)
		require.NoError(t, m.Run(context.Background()))
	})
}

func TestFailedNewLeavesItsChannels(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t, 1).hosts[0]
		require.NoError(t, h.manager.Close())

		config := h.manager.cfg
		h.state = []byte("damaged")
		_, err := New(config)
		require.ErrorContains(t, err, `keyring: record "orders" in Config.Store is damaged`)

		h.state = nil
		_, err = New(config)
		require.NoError(t, err)
	})
}

// No other peer can repeat the revocation here, because the only other peer is the revoked one.
func TestReplacementKeepsRevocations(t *testing.T) {
	t.Parallel()
	for name, withState := range map[string]bool{"last state": true, "no store": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 2)
				h, revoked := c.hosts[0], c.hosts[1]
				require.NoError(t, c.operator().Revoke(c.within(10*time.Second), revoked.id))
				require.NoError(t, h.manager.Close())
				revoked.stop()

				config := h.manager.cfg
				if !withState {
					config.Store = nil
				}
				m, err := New(config)
				require.NoError(t, err)
				defer m.Close()

				revoked.state = nil
				c.start(revoked)
				time.Sleep(time.Minute)
				requireMembers(t, 1, h)

				survey, err := m.Survey(t.Context())
				require.NoError(t, err)
				require.Equal(t, withState, len(survey.Revoked) == 1)
			})
		})
	}
}

func TestCloseDuringSurvey(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 2)
		m := c.hosts[0].manager
		require.NoError(t, c.hosts[1].manager.Close()) // so that the survey waits for a response

		result := make(chan error)
		go func() {
			_, err := m.Survey(t.Context())
			result <- err
		}()
		synctest.Wait()

		require.NoError(t, m.Close())
		require.ErrorIs(t, <-result, net.ErrClosed)
	})
}
