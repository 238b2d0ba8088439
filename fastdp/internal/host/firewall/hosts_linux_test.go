package firewall_test

import (
	"fmt"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) {
	labtest.Enter()
	goleak.VerifyTestMain(m)
}

const patience = time.Minute

// peerMAC is the MAC address of a host's bridge.
func peerMAC(host string) net.HardwareAddr { return net.HardwareAddr{2, 0, 0, 0, 0, host[0]} }

// newHost returns a host with a bridge, and the given number of containers, which are not attached.
//
//	[weave]   a1  a2 ...
func newHost(t *testing.T, l *lab.Lab, name string, containers int) (*lab.Host, []*lab.Namespace) {
	h, err := l.Host(name)
	require.NoError(t, err)
	within(t, h, func() {
		created, err := device.EnsureBridge(device.Bridge{Name: "weave", MAC: peerMAC(name), MTU: 1500})
		require.NoError(t, err)
		require.True(t, created.Created())
	})
	var behind []*lab.Namespace
	for i := range containers {
		c, err := h.Container(name + string(rune('1'+i)))
		require.NoError(t, err)
		behind = append(behind, c)
	}
	return h, behind
}

// within runs a part of a test in the network namespace of a host or container.
func within(t *testing.T, where interface{ Do(func() error) error }, fn func()) {
	require.NoError(t, where.Do(func() error { fn(); return nil }))
}

func prefix(i int) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 32, 0, byte(i)}), 12)
}

// attachment returns the attachment of the i-th container, with the address 10.32.0.i.
func attachment(c *lab.Namespace, i int) device.Attachment {
	return device.Attachment{
		Bridge: "weave", NetNS: c.Path(), HostName: device.HostName(fmt.Sprint(i)), Addresses: []netip.Prefix{prefix(i)},
	}
}

func attach(t *testing.T, h *lab.Host, a device.Attachment) (done device.Attached) {
	within(t, h, func() {
		var err error
		done, err = device.Attach(t.Context(), a)
		require.NoError(t, err)
	})
	return done
}
