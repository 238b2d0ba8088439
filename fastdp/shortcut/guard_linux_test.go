package shortcut

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/fastdp/internal/host/gate/checks"
	"github.com/overweave/overweave/fastdp/internal/host/gate/nftchecks"
	"github.com/overweave/overweave/fastdp/internal/host/gate/tcchecks"
	"github.com/overweave/overweave/internal/kernel/nft"
	"github.com/overweave/overweave/internal/kernel/tchook"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestSpoofGuard(t *testing.T) {
	labtest.Heavy(t)
	testGuard(t, nftchecks.Guards{RA: true, Spoof: true})
}

func TestAddressGuard(t *testing.T) {
	labtest.Heavy(t)
	testGuard(t, nftchecks.Guards{RA: true, AddressRanges: []netip.Prefix{netip.MustParsePrefix("10.32.0.0/12")}})
}

// testGuard sends datagrams from a container's own address and from a second address, while the guard
// moves between its renderings. The shortcut learns of each change only from the kernel.
func testGuard(t *testing.T, guards nftchecks.Guards) {
	a, b := newHosts(t, Config{})
	second := netip.MustParseAddr("10.32.0.99")
	require.NoError(t, a.container.Do(func() error {
		return netlink.AddrAdd(mustLink("ethwe"), &netlink.Addr{IPNet: netlink.NewIPNet(second.AsSlice())})
	}))
	listen := func(h *host, addr netip.Addr) net.PacketConn {
		conn, err := h.container.ListenPacket("udp4", netip.AddrPortFrom(addr, 9).String())
		require.NoError(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		return conn
	}
	own, forged, in := listen(a, a.addr), listen(a, second), listen(b, b.addr)

	// An outcome describes one round of datagrams. Some frames take the bridge anyway, so a round has several.
	type outcome struct{ forgedArrives, onShortcut bool }
	const datagrams = 5
	round := byte(0)
	try := func() (o outcome) {
		round++
		before := a.Status().Sent.Frames
		for _, conn := range []net.PacketConn{forged, own} {
			for range datagrams {
				_, err := conn.WriteTo([]byte{round}, in.LocalAddr())
				require.NoError(t, err)
			}
		}
		require.NoError(t, in.SetReadDeadline(time.Now().Add(patience)))
		for buf, arrived := make([]byte, 1), 0; arrived < datagrams; {
			_, from, err := in.ReadFrom(buf)
			require.NoError(t, err, "a datagram from the container's own address was lost")
			switch {
			case buf[0] != round:
			case from.String() == forged.LocalAddr().String():
				o.forgedArrives = true
			default:
				arrived++
			}
		}
		o.onShortcut = a.Status().Sent.Frames >= before+datagrams
		return o
	}
	await := func(step string, want outcome) {
		t.Helper()
		// The deadline precedes the sweep of the devices, which would hide a missing notification.
		for deadline := time.Now().Add(sweepAge); try() != want; time.Sleep(poll) {
			require.True(t, time.Now().Before(deadline), "%s: got %+v, want %+v; %+v", step, try(), want, a.Status())
		}
		for range 3 {
			require.False(t, !want.forgedArrives && try().forgedArrives, step)
		}
	}

	table, hooks := nft.NewTable(nftables.TableFamilyBridge, nftchecks.GuardTable(bridge), 0), tchook.NewKeeper(bridge)
	guarded := checks.Port{Name: "port", Spoof: guards.Spoof, AddressRanges: guards.AddressRanges, MAC: a.mac[:], Addrs: []netip.Addr{a.addr}}
	setTable := func(ports ...checks.Port) {
		a.do(t, func() error {
			return table.Replace(func(b *nft.Batch) {
				guards.Describe(b)
				for _, p := range ports {
					nftchecks.AddPort(b, p)
				}
			})
		})
	}
	setTC := func(p checks.Port, placement tchook.Placement) {
		a.do(t, func() error {
			port := tchook.Port{Name: guarded.Name, Index: mustLink(guarded.Name).Attrs().Index, Placement: placement}
			_, err := hooks.SetChecks(port, tcchecks.Sent(p), nil)
			return err
		})
	}
	setTable()
	await("another port is guarded", outcome{true, true})
	a.do(t, func() error { return table.Update(func(b *nft.Batch) { nftchecks.AddPort(b, guarded) }) })
	await("only in nftables", outcome{false, false})
	setTC(checks.Port{RA: true}, tchook.Anywhere)
	a.Refresh(t.Context())
	require.Equal(t, outcome{false, false}, try(), "a filter without the guard")
	setTC(guarded, tchook.Anywhere)
	await("as a filter", outcome{false, true})

	setTable()
	a.Refresh(t.Context())
	await("only as a filter", outcome{false, true})
	wider := guarded
	wider.Addrs = []netip.Addr{a.addr, second}
	setTC(wider, tchook.Anywhere)
	await("with the second address", outcome{true, true})
	setTC(guarded, tchook.Anywhere)
	await("without the second address", outcome{false, true})

	setTable(guarded)
	setTC(guarded, tchook.OnlyTCX)
	a.Refresh(t.Context())
	await("as a tcx program", outcome{false, true})
}
