package sleeve_test

import (
	"encoding/binary"
	"fmt"
	"net"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/sleeve"
	v2 "github.com/overweave/overweave/sleeve/internal/v2"
)

// TestFlowsStayInOrder sends UDP flows through eight TAP queues. Each flow mixes whole packets with
// packets that the sender's kernel fragments, and gets replies.
func TestFlowsStayInOrder(t *testing.T) {
	const flows = 8
	rounds := labtest.Size(t, 10, 100)
	for _, which := range []string{sleeve.Name, v2.Name} {
		t.Run(which, func(t *testing.T) {
			h := newHosts(t)
			a, b := newNode(t, h.a, 1, 2, "10.0.1.1", which), newNode(t, h.r, 2, 2, "10.0.1.2", which)
			bundles := joinNodes(t, a, b, which, testKey)
			require.Eventually(t, func() bool { return bundles[0].Status().MTU >= 1300 }, time.Minute, time.Millisecond)
			require.NoError(t, a.host.Do(func() error { return setMTU("tap0", 1300) }))
			// Linux abandons a packet if 64 other fragments from its sender arrive before it is complete.
			require.NoError(t, b.host.Do(func() error { return os.WriteFile("/proc/sys/net/ipv4/ipfrag_max_dist", []byte("0"), 0) }))
			s := startStream(t, a, b) // resolves the addresses, and competes for the queues
			s.pace(t, 2<<20)
			s.requireFlows(t, 1)

			var running sync.WaitGroup
			for flow := range flows {
				addr := fmt.Sprintf("%s:%d", b.addr(), 1000+flow)
				in, err := b.host.ListenPacket("udp", addr)
				require.NoError(t, err)
				defer in.Close()
				// Connected sockets number their packets independently. If two of them use the same IP ID at once,
				// not even the receiver's kernel can tell their fragments apart.
				out, err := a.host.ListenPacket("udp4", ":0")
				require.NoError(t, err)
				defer out.Close()
				running.Go(func() { assert.NoError(t, checkOrder(out, in, rounds), "flow %d", flow) })
			}
			running.Wait()
		})
	}
}

// checkOrder sends bursts of numbered datagrams, and fails if a datagram overtakes another. Datagrams may
// be lost, as long as most of them arrive.
func checkOrder(out, in net.PacketConn, rounds int) error {
	const burst = 12
	var sent, last, received uint32
	buf := make([]byte, 3000)
	for range rounds {
		for range burst {
			sent++
			binary.BigEndian.PutUint32(buf, sent)
			size := []int{len(buf), 100}[sent%2]
			if _, err := out.WriteTo(buf[:size], in.LocalAddr()); err != nil {
				return err
			}
		}
		_ = in.SetReadDeadline(time.Now().Add(5 * time.Second))
		for last < sent {
			_, from, err := in.ReadFrom(buf)
			if err != nil {
				break // the end of the burst was lost
			}
			number := binary.BigEndian.Uint32(buf)
			if number <= last {
				return fmt.Errorf("datagram %d arrived after datagram %d", number, last)
			}
			last = number
			received++
			_, _ = in.WriteTo([]byte("reply"), from)
		}
	}
	if received < sent/2 {
		return fmt.Errorf("only %d of %d datagrams arrived", received, sent)
	}
	return nil
}

func setMTU(device string, mtu int) error {
	link, err := netlink.LinkByName(device)
	if err != nil {
		return err
	}
	return netlink.LinkSetMTU(link, mtu)
}
