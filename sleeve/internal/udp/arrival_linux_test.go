package udp

import (
	"net"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReadReportsArrivalAddress(t *testing.T) {
	for name, bound := range map[string]netip.Addr{"IPv4": netip.IPv4Unspecified(), "dual stack": {}} {
		t.Run(name, func(t *testing.T) {
			s, err := Listen(netip.AddrPortFrom(bound, 0))
			require.NoError(t, err)
			defer s.Close()

			arrived := make(chan netip.Addr, s.Queues())
			for queue := range s.Queues() {
				go func() {
					msgs := []Message{{Data: make([]byte, 100)}}
					if _, err := s.ReadBatch(queue, msgs); err == nil {
						arrived <- msgs[0].Local
					}
				}()
			}

			to := netip.AddrPortFrom(netip.MustParseAddr("127.0.0.7"), s.LocalAddr().Port())
			sender, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(to))
			require.NoError(t, err)
			defer sender.Close()
			_, err = sender.Write([]byte("probe"))
			require.NoError(t, err)

			require.Equal(t, to.Addr(), <-arrived)
		})
	}
}
