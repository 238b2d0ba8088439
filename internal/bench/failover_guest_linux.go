package main

import (
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/internal/lab/tapguest"
)

// moveGuest turns container 2 into a virtual machine, and migrates it to host 3 and back. The guest
// does not announce itself, which is the slowest case.
func (c *site) moveGuest() {
	c.try(func() error { return c.client(2).Detach(c.ctx, api.DetachRequest{ID: "c2"}) })
	addrs := []netip.Prefix{netip.PrefixFrom(containerAddr(2), 24)}
	att, tap := c.openTAP(2, api.AttachRequest{ID: "guest", TAP: true, Movable: true, Addresses: addrs})
	var guest *tapguest.Guest
	c.try(func() error {
		mac, _ := net.ParseMAC(att.MAC) // the daemon has formatted it
		var err error
		guest, err = tapguest.New(c.containers[2], "eth0", mac)
		if err != nil {
			return err
		}
		c.add(guest.Close)
		guest.Plug(tap)
		return guest.Configure(att.MTU, addrs...)
	})
	c.sleep(failoverWarmUp)
	c.since = time.Now()
	for _, host := range []int{3, 2} {
		_, tap := c.openTAP(host, api.AttachRequest{ID: "guest", TAP: true, Incoming: true})
		if c.err != nil {
			return
		}
		guest.Plug(tap)
		c.sleep(failoverWarmUp)
	}
}

// openTAP attaches a virtual machine to a host, and opens its device.
func (c *site) openTAP(host int, r api.AttachRequest) (att api.Attachment, tap *os.File) {
	c.try(func() (err error) {
		att, err = c.client(host).Attach(c.ctx, r)
		if err == nil {
			tap, err = tapguest.Open(c.hosts[host].Namespace, att.Port)
		}
		return err
	})
	return att, tap
}
