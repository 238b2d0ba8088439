package keyring

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// The operator's host has a stalled disk.
func TestStalledDiskDoesNotHoldBackRevocation(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		sick, healthy, revoked := c.hosts[0], c.hosts[1], c.hosts[2]
		stall := make(chan struct{})
		sick.stop()
		sick.configure = func(c *Config) {
			c.Store = saveFunc(func([]byte) error {
				<-stall
				return nil
			})
		}
		c.start(sick)
		time.Sleep(10 * time.Second)

		err := c.operator().Revoke(c.within(5*time.Second), revoked.id)
		require.ErrorContains(t, err, sick.id.Name.String(), "the host has not stored the revocation")
		require.NotZero(t, healthy.manager.describe().Revocation)
		require.Empty(t, revoked.Status().Connections)

		close(stall)
		synctest.Wait()
		require.NotZero(t, sick.manager.describe().Revocation)
	})
}
