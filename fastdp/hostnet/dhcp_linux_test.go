package hostnet_test

import (
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/mesh/record"
)

func TestDHCP(t *testing.T) {
	noNetworks := func() bool { return false }
	for name, tt := range map[string]struct {
		config  hostnet.Config
		network netip.Prefix
		needs   []lab.Feature
	}{
		"bridge":         {config: hostnet.Config{Mode: hostnet.ModeBridge, Networks: allNetworks, NetworksExist: noNetworks}},
		"bridged_vxlan":  {config: hostnet.Config{Mode: hostnet.ModeBridgedVXLAN, NoBackstop: true}},
		"guarded member": {hostnet.Config{Networks: allNetworks, SpoofGuard: true}, netip.MustParsePrefix("10.33.0.0/24"), []lab.Feature{lab.NFTables}},
		"bridged_fastdp": {hostnet.Config{Mode: hostnet.ModeBridgedFastdp, Networks: allNetworks, SpoofGuard: true}, netip.MustParsePrefix("10.33.0.0/24"), []lab.Feature{lab.NFTables, lab.OpenVSwitch}},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "bridge" {
				labtest.Heavy(t)
			}
			if tt.needs != nil && !labtest.RequireQuietKernel(t, tt.needs...) {
				return
			}
			c := tt.config
			c.Store = new(record.MemStore)
			h, stop := start(t, c)
			a := hostnet.Attachment{Port: "tap-vm", DHCP: true, Network: tt.network, Addresses: prefixes("10.33.0.2/24")}
			guest, mac := boot(t, h, a)
			ip(t, guest, "route add 169.254.0.67 dev eth0")
			neighbour := newNetNS(t)
			_, err := h.Attach(t.Context(), hostnet.Attachment{Port: "other", NetNS: neighbour.Path(), Network: tt.network, Addresses: prefixes("10.33.0.1/24")})
			require.NoError(t, err)
			client, otherServer := listenUDP(t, guest, 68), listenUDP(t, neighbour, 67)
			guestControl, otherControl := listenUDP(t, guest, 7), listenUDP(t, neighbour, 7)

			// The request renews 10.33.0.2. The ARP reply and both checksums must satisfy the guest's kernel.
			request := slices.Concat([]byte{1, 1, 6}, make([]byte, 9), []byte{10, 33, 0, 2}, make([]byte, 12), []byte(mac), make([]byte, 202),
				[]byte{99, 130, 83, 99, 53, 1, 3, 255})
			renews := func(server string) bool {
				sendUDP(t, client, server, request)
				reply := receiveUDP(client, 100*time.Millisecond)
				return len(reply) > 242 && [4]byte(reply[16:]) == [4]byte{10, 33, 0, 2} && reply[242] == 5 // DHCPACK
			}
			// A packet for another port follows the DHCP packet on the same path, so waiting longer is useless.
			requireFiltered := func() {
				eventually(t, "the neighbour reaches the guest", func() bool {
					sendUDP(t, otherServer, "10.33.0.2:68", []byte("offer"))
					sendUDP(t, otherServer, "10.33.0.2:7", []byte("control"))
					return receiveUDP(guestControl, 100*time.Millisecond) != nil
				})
				for got := []byte{}; got != nil; got = receiveUDP(client, 10*time.Millisecond) {
					require.NotEqual(t, "offer", string(got))
				}
				sendUDP(t, client, "10.33.0.255:67", []byte("request"))
				sendUDP(t, client, "10.33.0.255:7", []byte("control"))
				require.NotNil(t, receiveUDP(otherControl, 30*time.Second))
				require.Nil(t, receiveUDP(otherServer, 10*time.Millisecond), "a request has left the port")
			}
			eventually(t, "a unicast renewal", func() bool { return renews("169.254.0.67:67") })
			eventually(t, "a broadcast renewal", func() bool { return renews("10.33.0.255:67") })
			requireFiltered()

			stop()
			requireFiltered()
			require.False(t, renews("169.254.0.67:67"))
			c.Attached = []hostnet.Attachment{a}
			start(t, c)
			ip(t, nil, "link set tap-vm down")
			eventually(t, "a renewal after a restart and a repair", func() bool { return renews("169.254.0.67:67") })
			requireFiltered()
		})
	}
}

func listenUDP(t *testing.T, ns *lab.Namespace, port int) (conn *net.UDPConn) {
	require.NoError(t, ns.Do(func() (err error) {
		conn, err = net.ListenUDP("udp4", &net.UDPAddr{Port: port})
		return err
	}))
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func sendUDP(t *testing.T, conn *net.UDPConn, to string, payload []byte) {
	_, err := conn.WriteToUDPAddrPort(payload, netip.MustParseAddrPort(to))
	require.NoError(t, err)
}

// receiveUDP returns the next payload, or nil after a timeout.
func receiveUDP(conn *net.UDPConn, timeout time.Duration) []byte {
	_ = conn.SetReadDeadline(time.Now().Add(timeout))
	payload := make([]byte, 1500)
	n, err := conn.Read(payload)
	if err != nil {
		return nil
	}
	return payload[:n]
}
