package network_test

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam"
)

// Only one host starts after a night. Its service has no backend yet, so no request restores the address.
func TestServiceKeepsItsAddressOverANight(t *testing.T) {
	simulate(t, "10.32.0.0/12", 3, 0, func(t *testing.T, c *cluster) {
		c.keepRings()
		holder := c.hosts[0]
		shop := holder.create(t, "shop")
		virtual, _ := holder.serve(t, shop.Subnet)
		time.Sleep(time.Minute)

		for _, h := range c.hosts {
			h.stop()
		}
		time.Sleep(14 * time.Hour)

		c.start(holder, true)
		time.Sleep(30 * time.Second)
		holder.requireService(t, virtual)

		// The holder is fenced again until the other hosts have confirmed its ring. Their disks delay that.
		for _, h := range c.hosts[1:] {
			h.store.(*ipam.MemStore).Fail(errors.New("disk full"))
			c.start(h, true)
		}
		time.Sleep(time.Minute)
		require.True(t, holder.addrs.Status().Fenced)

		for _, h := range c.hosts[1:] {
			h.store.(*ipam.MemStore).Fail(nil)
		}
		time.Sleep(time.Minute)
		for _, h := range c.hosts {
			h.requireService(t, virtual)
		}
	})
}
