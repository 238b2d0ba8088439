package hostresolver

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
)

func FuzzParseResolverSockets(f *testing.F) {
	const header = "  sl  local_address rem_address   st tx_queue rx_queue\n"
	for _, addr := range []uint32{0, 0x7f000001, 0x7f000035, 0x7f000201, 0x0a59007f} {
		f.Add(header, addr, uint16(53))
		f.Add("", addr, uint16(5353))
	}
	f.Fuzz(func(t *testing.T, text string, addr uint32, port uint16) {
		parseResolverSockets(text)
		native := binary.NativeEndian.Uint32(binary.BigEndian.AppendUint32(nil, addr))
		for _, slot := range []int{7, 65535} { // only a small number is preceded by spaces
			table := header + fmt.Sprintf("%5d: %08X:%04X 00000000:0035 07 00000000:00000000\n", slot, native, port)
			var want []netip.Addr
			if port == 53 {
				want = append(want, netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, addr))))
			}
			require.Equal(t, want, parseResolverSockets(table))
		}
	})
}
