package traffic

import (
	"log/slog"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func TestMain(m *testing.M) { labtest.Main(m) }

func TestRates(t *testing.T) {
	var m Meter
	now := time.Unix(1000, 0)
	require.Empty(t, m.Rates(now, map[string]Counter{"a": {Sent: 1000}}))
	require.Empty(t, m.Rates(now.Add(100*time.Millisecond), nil), "too soon")
	now = now.Add(2 * time.Second)
	want := map[string]Rate{"a": {Sent: 1200, Received: 99}}
	require.Equal(t, want, m.Rates(now, map[string]Counter{"a": {Sent: 3469, Received: 199}, "b": {Sent: 7}}))
	require.Equal(t, want, m.Rates(now, nil))
	require.Equal(t, map[string]Rate{"a": {Sent: 500}}, m.Rates(now.Add(time.Second), map[string]Counter{"a": {Sent: 500, Received: 199}}), "the counter has begun again")
}

func TestDevices(t *testing.T) {
	text := "Inter-|   Receive    |  Transmit\n face |bytes    packets\n" +
		"    lo:     100       1    0    0    0     0          0         0      200       1    0    0    0     0       0          0\n broken: 1 2\n"
	require.Equal(t, map[string]Counter{"lo": {Sent: 200, Received: 100}}, parseDevices([]byte(text)))
	all, err := Devices()
	require.NoError(t, err)
	require.Contains(t, all, "lo")
}

// TestTalks estimates the traffic of a container that sends datagrams to a multicast group and to the host.
func TestTalks(t *testing.T) {
	l := labtest.New(t)
	host, err := l.Host("host")
	require.NoError(t, err)
	c, err := l.Host("container")
	require.NoError(t, err)
	addr := netip.MustParsePrefix("10.0.0.2/24")
	link, err := l.Link(host, c, lab.LinkConfig{A: netip.MustParsePrefix("10.0.0.1/24"), B: addr})
	require.NoError(t, err)
	talks := NewTalks(slog.New(slog.DiscardHandler))
	defer talks.Close()
	var now time.Time // not the real one, so that a busy machine makes no difference
	rates := func() (list []Talk) {
		now = now.Add(time.Second)
		require.NoError(t, host.Do(func() error { list = talks.Rates(now, []string{link.Device(host), "none"}); return nil }))
		return list
	}
	require.Empty(t, rates())
	conn, err := c.ListenPacket("udp4", "10.0.0.2:0")
	require.NoError(t, err)
	defer conn.Close()
	const packets, size = 4000, 1000
	seen := func() (n uint64) {
		talks.mu.Lock()
		defer talks.mu.Unlock()
		for _, bytes := range talks.pairs {
			n += bytes
		}
		return n
	}
	send := func(caughtUp func(sent uint64) bool) []Talk {
		for i := range packets {
			to := netip.MustParseAddrPort("10.0.0.1:9")
			if i%4 == 0 {
				to = netip.MustParseAddrPort("239.1.2.3:9")
			}
			_, _ = conn.(interface {
				WriteToUDPAddrPort([]byte, netip.AddrPort) (int, error)
			}).WriteToUDPAddrPort(make([]byte, size-42), to) // refused, as nothing listens
			if i%100 == 99 {
				require.Eventually(t, func() bool { return caughtUp(uint64(i+1) * size) }, time.Minute, 100*time.Microsecond)
			}
		}
		return rates()
	}
	require.Equal(t, []Talk{ // each packet is looked at
		{addr.Addr(), netip.MustParseAddr("10.0.0.1"), packets * size * 3 / 4}, {addr.Addr(), netip.MustParseAddr("239.1.2.3"), packets * size / 4},
	}, send(func(sent uint64) bool { return seen() >= sent }))
	require.Equal(t, uint32(8), talks.ports[link.Device(host)].every)
	require.NotEmpty(t, send(func(sent uint64) bool { return sent < packets*size || seen() > 0 }), "one in 8")
	talks.Close()
	require.Empty(t, talks.ports)
}
