package netstack

import (
	"context"
	"encoding/binary"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/overweave/overweave/internal/packet/checksum"
	"github.com/overweave/overweave/mesh/overlay"
)

// tcpFlags returns the flags of an IPv4 TCP frame, or 0 for any other frame.
func tcpFlags(frame []byte) header.TCPFlags {
	ip := header.IPv4(frame[overlay.HeaderLen:])
	if header.Ethernet(frame).Type() != header.IPv4ProtocolNumber || ip.TransportProtocol() != tcp.ProtocolNumber {
		return 0
	}
	return header.TCP(frame[overlay.HeaderLen+ip.HeaderLength():]).Flags()
}

// portUnreachable returns the ICMP error with which the receiver of an IPv4 frame rejects that frame.
func portUnreachable(frame []byte) []byte {
	rejected := header.IPv4(frame[overlay.HeaderLen:])
	icmp := slices.Concat([]byte{byte(header.ICMPv4DstUnreachable), byte(header.ICMPv4PortUnreachable), 7: 0}, rejected[:rejected.HeaderLength()+8])
	binary.BigEndian.PutUint16(icmp[2:], checksum.Final(checksum.Sum(icmp, 0)))
	ip := make(header.IPv4, header.IPv4MinimumSize)
	ip.Encode(&header.IPv4Fields{
		TotalLength: uint16(len(ip) + len(icmp)), TTL: 64, Protocol: uint8(header.ICMPv4ProtocolNumber),
		SrcAddr: rejected.DestinationAddress(), DstAddr: rejected.SourceAddress(),
	})
	ip.SetChecksum(^ip.CalculateChecksum())
	return slices.Concat(frame[6:12], frame[:6], frame[12:14], ip, icmp)
}

func TestICMPErrorFailsDial(t *testing.T) {
	var a *Port
	a, _ = cable(t, func(f *overlay.Frame) bool {
		if tcpFlags(f.Data) != header.TCPFlagSyn {
			return true
		}
		_ = a.Write([][]byte{portUnreachable(f.Data)})
		return false
	})
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	_, err := a.DialContext(ctx, "tcp", "10.1.0.2:80")
	require.ErrorIs(t, err, syscall.ECONNREFUSED)
}

// TestICMPErrorsDuringAccept floods a listener with ICMP errors for the connection that it is accepting.
// Without the icmpFilter, the errors abort ordinary handshakes and crash those with SYN cookies.
func TestICMPErrorsDuringAccept(t *testing.T) {
	for name, cookies := range map[string]tcpip.TCPAlwaysUseSynCookies{"ordinary": false, "SYN cookies": true} {
		t.Run(name, func(t *testing.T) {
			var b *Port
			var icmp atomic.Pointer[[][]byte]
			icmp.Store(new([][]byte))
			a, b := cable(t, func(f *overlay.Frame) bool {
				if tcpFlags(f.Data) == header.TCPFlagSyn|header.TCPFlagAck {
					icmp.Store(&[][]byte{portUnreachable(f.Data)})
					_ = b.Write(*icmp.Load())
				}
				return true
			})
			require.Nil(t, b.stack.SetTransportProtocolOption(tcp.ProtocolNumber, &cookies))
			l, err := b.Listen("tcp", ":80")
			require.NoError(t, err)

			ctx, cancel := context.WithTimeout(t.Context(), patience)
			context.AfterFunc(ctx, func() { _ = l.Close() })
			var flood sync.WaitGroup
			defer flood.Wait()
			defer cancel()
			flood.Go(func() {
				for ctx.Err() == nil {
					_ = b.Write(*icmp.Load())
					runtime.Gosched()
				}
			})
			for range 300 {
				client, err := a.DialContext(ctx, "tcp", "10.1.0.2:80")
				require.NoError(t, err)
				server, err := l.Accept()
				require.NoError(t, err)
				_, _ = client.Close(), server.Close()
			}
		})
	}
}
