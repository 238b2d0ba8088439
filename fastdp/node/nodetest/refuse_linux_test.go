package nodetest_test

import (
	"context"
	"net"
	"net/netip"
	"regexp"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/nft/nfttest"
	"github.com/overweave/overweave/internal/lab/labtest"
)

// TestRefusal makes denied calls from a workload that accepts no connections itself, so its port is sealed both ways.
func TestRefusal(t *testing.T) {
	labtest.Heavy(t)
	forEachNetwork(t, func(t *testing.T, w *twins) {
		nfttest.Run(t, nil, `table inet translate { chain prerouting {
			type nat hook prerouting priority dstnat
			ip daddr 198.51.100.9 meta l4proto { tcp, udp } dnat ip to 198.51.100.2:81
			ip6 daddr 2001:db8:1::9 meta l4proto { tcp, udp } dnat ip6 to [2001:db8:1::2]:81
		}; }`)
		defer nfttest.Run(t, nil, "delete table inet translate")
		client, neighbour := w.restrict(0, "none", "none,@refuse"), w.workload(1)
		outside := w.others[netip.MustParseAddr("198.51.100.2")]
		// With these servers, only the rules can refuse a TCP call. A UDP call that passed would fail with ECONNREFUSED.
		for _, server := range []struct{ netns, addr string }{{neighbour.NetNS, ":80"}, {"", ":80"}, {outside, ":80"}, {outside, ":81"}} {
			require.NoError(t, inNamespace(server.netns, func() error {
				l, err := net.Listen("tcp", server.addr)
				if err == nil {
					t.Cleanup(func() { _ = l.Close() })
				}
				return err
			}))
		}
		udpErrors := map[bool]error{true: syscall.EHOSTUNREACH, false: syscall.EACCES}
		for _, addr := range []netip.Addr{
			neighbour.Addresses[0].Addr(), neighbour.Addresses[1].Addr(), // bridged
			client.Gateway, client.Gateway6, // the host
			netip.MustParseAddr("198.51.100.2"), netip.MustParseAddr("2001:db8:1::2"), // routed
			netip.MustParseAddr("198.51.100.9"), netip.MustParseAddr("2001:db8:1::9"), // translated by the host
		} {
			to := netip.AddrPortFrom(addr, 80)
			require.ErrorIs(t, w.call(0, "tcp", to), syscall.ECONNREFUSED, to)
			require.ErrorIs(t, w.call(0, "udp", to), udpErrors[addr.Is4()], to)
		}
		w.requireBoundedRefusals(0, netip.AddrPortFrom(client.Gateway6, 80))
	})
}

// requireBoundedRefusals floods an IPv6 address from a workload, and counts the ICMPv6 errors that the workload receives.
func (w *twins) requireBoundedRefusals(from int, to netip.AddrPort) {
	const rate, flood = 100, 1500
	received := func() int {
		counters := mustRun(w.T, w.workload(from).NetNS, "cat /proc/net/snmp6")
		n, err := strconv.Atoi(regexp.MustCompile(`Icmp6InDestUnreachs\s+(\d+)`).FindStringSubmatch(counters)[1])
		require.NoError(w, err)
		return n
	}
	conn, err := w.kernel.spaces[twinID(from)].ListenPacket("udp6", ":0")
	require.NoError(w, err)
	defer conn.Close()
	before, began := received(), time.Now()
	for range flood {
		_, err := conn.WriteTo(nil, net.UDPAddrFromAddrPort(to))
		require.NoError(w, err)
	}
	require.ErrorIs(w, w.call(from, "tcp", to), syscall.ECONNREFUSED) // the reset follows the other refusals
	limit := rate * (2 + time.Since(began).Seconds())                 // a second's burst, and a second for the clock's granularity
	require.Less(w, float64(received()-before), limit)
}

// call connects from a workload, sends a byte and waits for a response.
func (w *twins) call(from int, network string, to netip.AddrPort) error {
	deadline := time.Now().Add(30 * time.Second)
	ctx, cancel := context.WithDeadline(w.Context(), deadline)
	defer cancel()
	conn, err := w.kernel.spaces[twinID(from)].DialContext(ctx, network, to.String())
	if err != nil {
		return err
	}
	defer conn.Close()
	require.NoError(w, conn.SetDeadline(deadline))
	if _, err := conn.Write([]byte{0}); err != nil {
		return err
	}
	_, err = conn.Read(make([]byte, 1))
	return err
}
