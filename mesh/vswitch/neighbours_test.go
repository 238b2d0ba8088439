package vswitch_test

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/overlay/overlaytest"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

// arpRequest returns a broadcast ARP request.
func arpRequest(from, sender, target string) []byte {
	src := mac(from)
	return slices.Concat([]byte("\xff\xff\xff\xff\xff\xff"), src[:], []byte("\x08\x06\x00\x01\x08\x00\x06\x04\x00\x01"),
		src[:], netip.MustParseAddr(sender).AsSlice(), make([]byte, 6), netip.MustParseAddr(target).AsSlice())
}

func TestARPRequestsAreDirected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b, c := snoopingLine(t, false)
		time.Sleep(settled)
		// ask returns the destination address with which each host received a request.
		ask := func(h *host, from, sender, target string) map[peer.Name]string {
			frame, heard := arpRequest(from, sender, target), map[peer.Name]string{}
			require.NoError(t, h.port.Inject(frame))
			time.Sleep(time.Second)
			synctest.Wait()
			for _, to := range []*host{a, b, c} {
				for range len(to.port.Written()) {
					if got := <-to.port.Written(); string(got[6:]) == string(frame[6:]) {
						heard[to.name] = overlay.MAC(got).String()
					}
				}
			}
			return heard
		}
		const all, ipA, ipC, other = "ff:ff:ff:ff:ff:ff", "10.0.0.1", "10.0.0.3", "02:00:00:00:09:09"
		flooded := map[peer.Name]string{peerB: all, peerC: all}
		pause := func() { time.Sleep(time.Minute) }

		require.Len(t, ask(c, macC, ipC, ipC), 2, "gratuitous ARP")
		require.Equal(t, flooded, ask(a, macA, ipA, ipC), "the first request announces its sender")
		require.Equal(t, map[peer.Name]string{peerC: macC}, ask(a, macA, ipA, ipC))
		require.Equal(t, flooded, ask(a, macA, ipA, ipC), "a retransmission")
		pause()
		require.Equal(t, flooded, ask(a, macA, ipA, ipC), "the binding is still in doubt")
		ask(c, macC, ipC, ipC)
		require.Equal(t, flooded, ask(a, macA, "0.0.0.0", ipC), "duplicate address detection")
		require.Equal(t, flooded, ask(a, macA, ipA, ipA), "gratuitous ARP for a known address")
		require.Equal(t, flooded, ask(a, macA, ipA, "10.0.0.99"), "an unknown address")

		time.Sleep(2 * vswitch.MACAge)
		require.Equal(t, macC, ask(a, macA, ipA, ipC)[peerC], "the binding outlives the FDB entry")

		pause()
		ask(b, macB, ipC, ipC)
		require.Equal(t, flooded, ask(a, macA, ipA, ipC), "the address has just moved")
		pause()
		require.Equal(t, map[peer.Name]string{peerB: macB}, ask(a, macA, ipA, ipC))

		pause()
		require.NoError(t, c.port.Inject(ethernet(all, macB)))
		pause()
		require.Equal(t, map[peer.Name]string{peerC: macB}, ask(a, macA, ipA, ipC), "the MAC address has moved")

		ask(a, other, "10.0.0.9", "10.0.0.9")
		require.Empty(t, ask(a, macA, ipA, "10.0.0.9"), "the local bridge has delivered it")
	})
}

func TestNoSnoopingFloodsARPRequests(t *testing.T) {
	for _, noSnooping := range []bool{false, true} {
		sw, err := vswitch.NewSwitch(vswitch.SwitchConfig{
			Self: peerA, Overlays: []overlay.Overlay{overlaytest.NewNetwork().Overlay(peerA, "fast")}, NoSnooping: noSnooping,
		})
		require.NoError(t, err)
		f, now, claims := sw.Forwarder(), time.Now(), 0
		f.SetRoutes(overlaytest.Routes{Hops: map[peer.Name]peer.Name{peerC: peerC}, Floods: map[peer.Name][]peer.Name{peerA: {peerC}}})
		f.ObserveClaims(func(vswitch.Claim) { claims++ })
		announcement := arpRequest(macC, "10.0.0.3", "10.0.0.3")
		f.Resolve(now, peerC, announcement, f.ReceivedFrame(now, peerC, peerA, announcement))
		var d vswitch.Decision
		for _, target := range []string{"10.0.0.1", "10.0.0.3"} {
			request := arpRequest(macA, "10.0.0.1", target)
			d = f.Resolve(now, peerA, request, f.CapturedFrame(now, request))
		}
		require.Equal(t, noSnooping, len(d.Flood) > 0)
		require.Equal(t, 2, claims, "takeovers are still noticed")
	}
}

// A forwarder that has seen an address sends requests for it to one peer.
func ExampleForwarder_Resolve() {
	f := vswitch.NewForwarder(peerA)
	f.SetRoutes(overlaytest.Routes{
		Hops:   map[peer.Name]peer.Name{peerB: peerB, peerC: peerC},
		Floods: map[peer.Name][]peer.Name{peerA: {peerB, peerC}},
	})
	defer f.ObserveClaims(func(c vswitch.Claim) { fmt.Println(c.Addr, "is at", c.Peer) })()
	now := time.Now()

	announcement := arpRequest("52:54:00:00:00:03", "10.32.0.3", "10.32.0.3")
	f.Resolve(now, peerC, announcement, f.ReceivedFrame(now, peerC, peerA, announcement))
	for _, target := range []string{"10.32.0.2", "10.32.0.3"} {
		request := arpRequest("52:54:00:00:00:01", "10.32.0.1", target)
		d := f.Resolve(now, peerA, request, f.CapturedFrame(now, request))
		fmt.Println(target, overlay.MAC(request), d.Flood, d.Hop)
	}
	// Output:
	// 10.32.0.3 is at 0a:00:00:00:00:03
	// 10.32.0.1 is at 0a:00:00:00:00:01
	// 10.32.0.2 ff:ff:ff:ff:ff:ff [0a:00:00:00:00:02 0a:00:00:00:00:03] 00:00:00:00:00:00
	// 10.32.0.3 52:54:00:00:00:03 [] 0a:00:00:00:00:03
}
