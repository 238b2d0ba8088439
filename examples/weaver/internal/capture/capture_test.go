package capture

import (
	"net"
	"net/netip"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/net/bpf"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

var addrA, addrB = netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2")

// TestCapture captures the packets of a UDP exchange between two hosts, and nothing else.
func TestCapture(t *testing.T) {
	l := labtest.New(t)
	a, err := l.Host("a")
	require.NoError(t, err)
	b, err := l.Host("b")
	require.NoError(t, err)
	link, err := l.Link(a, b, lab.LinkConfig{A: netip.PrefixFrom(addrA, 24), B: netip.PrefixFrom(addrB, 24)})
	require.NoError(t, err)
	var c *Capture
	require.NoError(t, a.Do(func() error {
		c, err = Open(link.Device(a), Between(addrB, addrA))
		return err
	}))
	defer c.Close()
	server, err := b.ListenPacket("udp4", "10.0.0.2:4711")
	require.NoError(t, err)
	defer server.Close()
	conn, err := a.DialContext(t.Context(), "udp4", "10.0.0.2:4711")
	require.NoError(t, err)
	defer conn.Close()
	_, err = conn.Write(make([]byte, 1000))
	require.NoError(t, err)
	_, from, err := server.ReadFrom(make([]byte, 1500))
	require.NoError(t, err)
	_, err = server.WriteTo([]byte("answer"), from)
	require.NoError(t, err)

	request := Flow{From: addrA, To: addrB, Protocol: UDP, FromPort: uint16(conn.LocalAddr().(*net.UDPAddr).Port), ToPort: 4711}
	var last Packet
	for seen := map[Flow]bool{}; !seen[request.Reverse()]; {
		p, err := c.Read()
		require.NoError(t, err)
		f, ok := Parse(p.Data)
		require.True(t, ok)
		if f.Protocol == ARP {
			continue
		}
		if f == request {
			require.True(t, p.Outgoing)
			require.Equal(t, ethernet+minIP+8+1000, p.Length)
			require.Len(t, p.Data, headerSize)
		}
		require.False(t, p.Time.Before(last.Time))
		seen[f], last = true, p
	}
	require.False(t, last.Outgoing)
	require.NoError(t, c.Close())
	_, err = c.Read()
	require.ErrorIs(t, err, os.ErrClosed)
}

func TestFilter(t *testing.T) {
	vm, err := bpf.NewVM(Between(addrA, addrB))
	require.NoError(t, err)
	frame := make([]byte, 100)
	for _, tt := range []struct {
		from, to netip.Addr
		want     bool
	}{{addrA, addrB, true}, {addrB, addrA, true}, {addrA, addrA, false}, {addrB, addrB, false}, {addrA, netip.MustParseAddr("10.0.0.3"), false}} {
		for _, kind := range []struct {
			etherType []byte
			from, to  int
		}{{[]byte{8, 0}, ipFrom, ipTo}, {[]byte{8, 6}, arpFrom, arpTo}, {[]byte{0x86, 0xdd}, ipFrom, ipTo}} {
			clear(frame)
			copy(frame[etherType:], kind.etherType)
			copy(frame[kind.from:], tt.from.AsSlice())
			copy(frame[kind.to:], tt.to.AsSlice())
			n, err := vm.Run(frame)
			require.NoError(t, err)
			require.Equal(t, tt.want && kind.etherType[0] == 8, n > 0, "%v %v", tt, kind)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add(make([]byte, 60))
	f.Fuzz(func(t *testing.T, frame []byte) {
		if flow, ok := Parse(frame); ok {
			require.Equal(t, flow, flow.Reverse().Reverse())
		}
	})
}
