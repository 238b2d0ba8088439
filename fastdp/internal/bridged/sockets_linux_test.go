package bridged

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

// A NAT router cannot update a UDP checksum inside ESP, so the daemon's own tunnel packets must have none.
func TestDatagramsHaveNoChecksum(t *testing.T) {
	for network, addr := range map[string]netip.Addr{"ip4:udp": netip.MustParseAddr("127.0.0.1"), "ip6:udp": netip.IPv6Loopback()} {
		t.Run(network, func(t *testing.T) {
			host, err := labtest.New(t).Host("host")
			require.NoError(t, err)
			raw, err := host.ListenPacket(network, addr.String())
			if err != nil && addr.Is6() {
				labtest.Unavailable(t, fmt.Errorf("IPv6: %w", err))
			}
			require.NoError(t, err)
			defer raw.Close()
			require.NoError(t, host.Do(func() error {
				k, err := openUnwatched(Config{Bridge: "br", UserPort: "none", Port: 6784, MTU: 1376}, ignore{})
				if err != nil {
					return err
				}
				defer k.close()
				return k.send(Path{Local: addr, Remote: addr, Port: 6784}, []byte("probe"))
			}))

			require.NoError(t, raw.SetReadDeadline(time.Now().Add(time.Minute)))
			datagram := make([]byte, 100)
			n, _, err := raw.ReadFrom(datagram)
			require.NoError(t, err)
			require.Equal(t, "probe", string(datagram[udpHeader:n]))
			require.Equal(t, []byte{0, 0}, datagram[udpHeader-2:udpHeader], "checksum")
		})
	}
}
