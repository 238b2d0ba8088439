package nlwatch_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/overweave/overweave/internal/kernel/nlwatch"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

func TestLossAndRecovery(t *testing.T) {
	host, err := labtest.New(t).Host("host")
	require.NoError(t, err)
	require.NoError(t, host.Do(func() error {
		w, err := nlwatch.Open(nlwatch.Config{Protocol: unix.NETLINK_ROUTE, Groups: []uint32{unix.RTNLGRP_LINK}})
		require.NoError(t, err)
		defer w.Close()
		lo, err := netlink.LinkByName("lo")
		require.NoError(t, err)
		mtu := 2000
		change := func(times int) {
			for range times {
				mtu++
				require.NoError(t, netlink.LinkSetMTU(lo, mtu))
			}
		}
		change(3)
		require.Len(t, w.Drain().Messages, 3)
		require.Zero(t, w.Drain())

		require.NoError(t, w.SetBuffer(4096))
		change(100)
		require.Equal(t, nlwatch.Batch{Lost: true}, w.Drain(), "older notifications are discarded")

		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		_, err = w.Receive(canceled)
		require.Error(t, err)

		change(1)
		b, err := w.Receive(t.Context())
		require.NoError(t, err)
		require.False(t, b.Lost)
		require.EqualValues(t, unix.RTM_NEWLINK, b.Messages[0].Type)
		require.Equal(t, -1, b.Messages[0].NetNSID)
		return nil
	}))
}
