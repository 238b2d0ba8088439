package ipsec_test

import (
	"net"
	"net/netip"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/fastdp/ipsec"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// Without a tunnel device, the kernel would answer each decrypted packet with "port unreachable".
func TestKernelQuotesNothing(t *testing.T) {
	if !labtest.RequireKernel(t, lab.ESP) {
		return
	}
	for _, addr := range []netip.Addr{addrA, netip.MustParseAddr("2001:db8::1")} {
		t.Run(addr.String(), func(t *testing.T) {
			a, b := startMachinesAt(t, long, addr, addr.Next())
			connect(t, a.host, b.host, link{key: 1}).waitReady()
			a.stop()
			b.stop()
			a.untunnel() // the device's own IPv6 messages (DAD, MLD) would count as ESP packets too
			b.untunnel()
			seen := startCapture(t, a)
			conn, err := a.at.ListenPacket("udp", ":0")
			require.NoError(t, err)
			defer conn.Close()
			quoted := func() bool {
				_, err := conn.WriteTo(make([]byte, 100), net.UDPAddrFromAddrPort(netip.AddrPortFrom(b.addr, tunnelPort)))
				seen.settle()
				return err == nil && seen.quotes.Load() > 0
			}
			for range 3 { // fewer than the kernel's rate limit allows
				require.False(t, quoted())
			}
			require.EqualValues(t, 3, seen.esp.Load())
			require.NoError(t, b.at.Do(func() error { return netlink.XfrmPolicyFlush() }))
			require.Eventually(t, quoted, patience, pollEvery, "only the policies prevent it")
		})
	}
}

// Reset removes the policy that blocks ICMP errors even if the policies of the tunnel port are already gone.
func TestKernelResetRemovesLastPolicy(t *testing.T) {
	if !labtest.RequireKernel(t, lab.ESP) {
		return
	}
	a, b := startMachines(t, long)
	connect(t, a.host, b.host, link{key: 1}).waitReady()
	a.stop()
	require.NoError(t, a.at.Do(func() error {
		list := func() []netlink.XfrmPolicy {
			policies, err := netlink.XfrmPolicyList(netlink.FAMILY_ALL)
			require.NoError(t, err)
			return policies
		}
		for _, p := range list() {
			if p.DstPort == tunnelPort {
				require.NoError(t, netlink.XfrmPolicyDel(&p))
			}
		}
		require.Len(t, list(), 1)
		k, err := ipsec.OpenKernel()
		require.NoError(t, err)
		require.NoError(t, ipsec.Reset(k, tunnelPort))
		require.Empty(t, list())
		return k.Close()
	}))
}

func TestKernelVerify(t *testing.T) {
	if !labtest.RequireKernel(t, lab.ESP) {
		return
	}
	a, b := startMachines(t, long)
	c := connect(t, a.host, b.host, link{key: 1})
	c.waitReady()
	x := startTraffic(t, a, b)
	x.flows()
	require.NoError(t, c.verify(0))
	require.Zero(t, a.p.Status().Repaired, "the sweeps recognize all policies")
	for _, m := range []*machine{a, b} {
		for _, name := range []string{"disable_policy", "disable_xfrm"} {
			require.NoError(t, m.at.Do(func() error { return os.WriteFile("/proc/sys/net/ipv4/conf/"+m.device+"/"+name, []byte("1"), 0) }))
		}
	}
	x.flows()
	_ = c.verify(0) // may still count encrypted packets
	x.flows()
	require.ErrorContains(t, c.verify(0), "disable_xfrm")
}
